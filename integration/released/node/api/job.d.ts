import { type Database } from './database.js';
/** What a handler knows about the job that it is running. */
export interface JobContext {
    id: string;
    name: string;
    key: string | undefined;
    headers: Record<string, string>;
    /** Starts at 1, and increases with each failure. */
    attempt: number;
    /** The same for every attempt. Pass it to the services that you call. */
    idempotencyKey: string;
    /** Aborted when the job times out or is cancelled, and shortly before a shutdown stops waiting for it. */
    signal: AbortSignal;
    /** The value that an earlier attempt passed to `saveCursor`. */
    cursor: string | undefined;
    /** Reports progress from 0 to 100, which the dashboard shows. */
    progress(percent: number, note?: string): void;
    /** Saves the position from which the next attempt resumes. */
    saveCursor(cursor: string): void;
}
/** The context of a transactional job. It has no cursor, because a failed attempt is rolled back. */
export interface TransactionContext<Tx> extends Omit<JobContext, 'cursor' | 'saveCursor'> {
    tx: Tx;
}
/** A job that accepts this payload. */
export interface Next<Payload> {
    readonly subject: string;
    /** Exists only for the type checker. */
    readonly accepts?: (payload: Payload) => void;
}
/** Durations are strings such as '90s', '1h30m' or '3d'. */
export interface JobOptions<Result = unknown, Refusal = unknown> {
    /** Runs jobs with the same key one at a time, in the order in which they were enqueued. */
    ordered?: boolean;
    /** A queue has its own concurrency, so that its jobs do not delay those of other queues. */
    queue?: string;
    /** Limits that apply across all worker processes. */
    limit?: {
        atOnce?: number;
        atOncePerKey?: number;
        perSecond?: number;
        perSecondPerKey?: number;
    };
    /** Enqueues the job periodically, with the payload `{}`. */
    cron?: string;
    /** The time zone of `cron`. The default is UTC. */
    timeZone?: string;
    /** The limit for one attempt. The default is 30 seconds. */
    timeout?: string;
    /** How long a failing job is retried. The default is one day. */
    giveUpAfter?: string;
    maxAttempts?: number;
    /** The job that runs after this one has succeeded, with its result as the payload and the same key. */
    next?: Next<Result>;
    /** The job that runs instead of `next` if the handler returns `Declined`. */
    onDeclined?: Next<Refusal>;
    /** The job that runs if this one becomes a dead letter. */
    onDead?: Next<{
        id: string;
        subject: string;
        payload: unknown;
        attempts: number;
        reason: string;
    }>;
}
export interface EnqueueOptions {
    /** Groups jobs for `ordered` and for the limits per key. */
    key?: string;
    /** The earliest time at which the job runs. */
    runAt?: Date;
    /** Merges the job into a waiting job that has the same name and unique key. */
    uniqueKey?: string;
    headers?: Record<string, string>;
}
/** A job as the worker sees it. */
export interface Definition<Tx> {
    name: string;
    subject: string;
    options: JobOptions<never, never>;
    transactional: boolean;
    handler(payload: unknown, context: JobContext & {
        tx?: Tx;
    }): unknown;
}
/** Encodes a payload or result, with null in place of undefined. */
export declare const toJSON: (value: unknown) => string;
/** A kind of job, as returned by `Jetbox.job` and `Jetbox.transactional`. */
export declare class Job<Payload, Db> implements Next<Payload> {
    readonly subject: string;
    readonly accepts?: (payload: Payload) => void;
    constructor(subject: string, database: Pick<Database<Db>, 'query'>);
    /** Enqueues a job as part of the transaction tx, and returns its ID. The job runs only if tx commits. */
    enqueue(tx: Db, payload: Payload, { key, runAt, uniqueKey, headers }?: EnqueueOptions): Promise<string>;
}
