/** A problem with jetbox's setup or its daemon, as opposed to a failure of a job. */
export declare class JetboxError extends Error {
    name: string;
}
/** Throw this if retrying cannot help. The job becomes a dead letter immediately. */
export declare class Permanent extends Error {
    name: string;
}
/** Throw this to fail the attempt and choose the delay before the next one. */
export declare class RetryAfter extends Error {
    readonly seconds: number;
    name: string;
    constructor(seconds: number, message: string, options?: ErrorOptions);
}
/** Throw this to run the job again later. It uses no attempt, and the job's transaction is rolled back. */
export declare class Snooze extends Error {
    readonly seconds: number;
    name: string;
    constructor(seconds: number);
}
/** Return this for a refusal, such as a declined card. The job commits, and `onDeclined` runs instead of `next`. */
export declare class Declined<Result = unknown> {
    readonly result: Result;
    constructor(result: Result);
}
