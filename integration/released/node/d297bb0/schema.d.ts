export interface Issue {
    readonly message: string;
    readonly path?: ReadonlyArray<PropertyKey | {
        readonly key: PropertyKey;
    }> | undefined;
}
type Verdict<Output> = {
    readonly value: Output;
    readonly issues?: undefined;
} | {
    readonly issues: readonly Issue[];
};
export interface Schema<Input = unknown, Output = Input> {
    readonly '~standard': {
        readonly validate: (value: unknown) => Verdict<Output> | Promise<Verdict<Output>>;
        readonly types?: {
            readonly input: Input;
            readonly output: Output;
        } | undefined;
    };
}
export declare function parse(schema: Schema, payload: unknown, job: string): unknown;
export {};
