import type { Config } from './config.js';
import type { Logger } from './daemon.js';
import { type Database } from './database.js';
import { Job, type JobContext, type JobOptions, type Rule, type TransactionContext } from './job.js';
import type { Middleware } from './middleware.js';
import { type Declined } from './outcomes.js';
import { type PreparedJob } from './producer.js';
import type { Schema } from './schema.js';
import { type JobStatus, type WaitOptions } from './status.js';
import { type EnqueuedJob } from './testing.js';
export type { Logger };
export interface JetboxOptions<Tx extends Db, Db> {
    db: Database<Tx, Db>;
    url?: string;
    concurrency?: number | Record<string, number>;
    groups?: Record<string, Rule>;
    dashboard?: string;
    logger?: Logger;
    onError?(error: unknown, job: JobContext): unknown;
    config?: Config;
    env?: Record<string, string>;
}
type Handler<Payload, Context, Result, Refusal> = (payload: Payload, context: Context) => Result | Declined<Refusal> | PromiseLike<Result | Declined<Refusal>>;
type Arguments<Payload, Context, Result, Refusal> = [handler: Handler<Payload, Context, Result, Refusal>] | [options: JobOptions<Result, Refusal>, handler: Handler<Payload, Context, Result, Refusal>];
export declare class Jetbox<Tx extends Db, Db = Tx> {
    constructor(options: JetboxOptions<Tx, Db>);
    job<Input, Payload, Result, Refusal = never>(name: string, options: JobOptions<Result, Refusal> & {
        schema: Schema<Input, Payload>;
    }, handler: Handler<Payload, JobContext, Result, Refusal>): Job<Input, Db>;
    job<Payload, Result, Refusal = never>(name: string, ...args: Arguments<Payload, JobContext, Result, Refusal>): Job<Payload, Db>;
    transactional<Input, Payload, Result, Refusal = never>(name: string, options: JobOptions<Result, Refusal> & {
        schema: Schema<Input, Payload>;
    }, handler: Handler<Payload, TransactionContext<Tx>, Result, Refusal>): Job<Input, Db>;
    transactional<Payload, Result, Refusal = never>(name: string, ...args: Arguments<Payload, TransactionContext<Tx>, Result, Refusal>): Job<Payload, Db>;
    use(middleware: Middleware<Tx>): void;
    enqueueMany(tx: Db, jobs: readonly PreparedJob[]): Promise<string[]>;
    status<Result = unknown>(db: Db, id: string): Promise<JobStatus<Result>>;
    waitFor<Result = unknown>(db: Db, id: string, options: WaitOptions): Promise<JobStatus<Result>>;
    cancel(tx: Db, id: string): Promise<boolean>;
    reschedule(tx: Db, id: string, runAt: Date): Promise<boolean>;
    unschedule(tx: Db, name: string): Promise<boolean>;
    migrate(): Promise<void>;
    run(): Promise<void>;
    stop(): Promise<void>;
    enqueued(tx: Tx): Promise<EnqueuedJob[]>;
    runEnqueued(tx: Tx, { until }?: {
        until?: Date;
    }): Promise<EnqueuedJob[]>;
}
