import { type Database } from './database.js';
declare const finalStates: readonly ['done', 'dead', 'cancelled', 'merged', 'expired', 'published'];
export type JobState = 'unknown' | 'scheduled' | 'waiting' | 'running' | 'retrying' | (typeof finalStates)[number];
export interface JobStatus<Result = unknown> {
    id: string;
    name: string | undefined;
    state: JobState;
    declined: boolean;
    waitsFor: string | undefined;
    reason: string | undefined;
    runAt: Date | undefined;
    enqueuedAt: Date | undefined;
    startedAt: Date | undefined;
    finishedAt: Date | undefined;
    percent: number | undefined;
    note: string | undefined;
    result: Result | undefined;
    mergedInto: string | undefined;
    errors: {
        attempt: number;
        error: string;
        failedAt: Date | undefined;
    }[];
}
export interface WaitOptions {
    timeout: string;
    signal?: AbortSignal;
}
export declare const toDate: (text: string | null | undefined) => Date | undefined;
export declare const nameOf: (subject: string) => string;
export declare function status<Db, Result>(database: Pick<Database<Db>, 'query'>, db: Db, id: string): Promise<JobStatus<Result>>;
export declare function waitFor<Result>(read: (id: string) => Promise<JobStatus<Result>>, id: string, { timeout, signal }: WaitOptions): Promise<JobStatus<Result>>;
export {};
