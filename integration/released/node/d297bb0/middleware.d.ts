import type { JobContext } from './types.js';
export interface OutgoingJob {
    readonly name: string;
    readonly payload: unknown;
    readonly key: string | undefined;
    readonly headers: Record<string, string>;
}
export interface Middleware<Tx = unknown> {
    enqueue?(jobs: readonly OutgoingJob[], next: () => Promise<string[]>): unknown;
    run?(job: JobContext & {
        payload: unknown;
        tx?: Tx;
    }, next: () => Promise<unknown>): unknown;
}
type Layer<Result> = (next: () => Promise<Result>) => unknown;
export declare function surround<Result>([layer, ...inner]: Layer<Result>[], work: () => Promise<Result>): Promise<Result>;
export {};
