export declare class JetboxError extends Error {
    name: string;
}
export declare class Permanent extends Error {
    name: string;
}
export declare class RetryAfter extends Error {
    readonly seconds: number;
    name: string;
    constructor(seconds: number, message: string, options?: ErrorOptions);
}
export declare class Snooze extends Error {
    readonly seconds: number;
    name: string;
    constructor(seconds: number);
}
export declare class Declined<Result = unknown> {
    readonly result: Result;
    constructor(result: Result);
}
