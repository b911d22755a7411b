import { type DeclaredJob, Job } from './job.js';
import type { Middleware } from './middleware.js';
import { type Declined } from './outcomes.js';
import type { Schema } from './schema.js';
import type { ConstructorOptions } from './settings.js';
import { type JobStatus, type WaitOptions } from './status.js';
import { type EnqueuedJob } from './testing.js';
import type { JobContext, JobOptions, PreparedJob, TransactionContext } from './types.js';
type Handler<Payload, Context, Result, Refusal> = (payload: Payload, context: Context) => Result | Declined<Refusal> | PromiseLike<Result | Declined<Refusal>>;
type Arguments<Payload, Context, Result, Refusal> = [handler: Handler<Payload, Context, Result, Refusal>] | [options: JobOptions<Result, Refusal>, handler: Handler<Payload, Context, Result, Refusal>];
type DeclareOptions = Omit<JobOptions, 'next' | 'onDeclined'>;
export declare class Jetbox<Tx extends Db, Db = Tx> {
    constructor(options: ConstructorOptions<Tx, Db>);
    declare<Input, Payload>(name: string, options: DeclareOptions & {
        schema: Schema<Input, Payload>;
    }): DeclaredJob<Input, Db, Payload>;
    declare<Payload>(name: string, options?: DeclareOptions): DeclaredJob<Payload, Db>;
    job<Input, Payload, Result, Refusal = never>(declared: DeclaredJob<Input, Db, Payload>, ...args: Arguments<Payload, JobContext, Result, Refusal>): Job<Input, Db>;
    job<Input, Payload, Result, Refusal = never>(name: string, options: JobOptions<Result, Refusal> & {
        schema: Schema<Input, Payload>;
    }, handler: Handler<Payload, JobContext, Result, Refusal>): Job<Input, Db>;
    job<Payload, Result, Refusal = never>(name: string, ...args: Arguments<Payload, JobContext, Result, Refusal>): Job<Payload, Db>;
    transactional<Input, Payload, Result, Refusal = never>(declared: DeclaredJob<Input, Db, Payload>, ...args: Arguments<Payload, TransactionContext<Tx>, Result, Refusal>): Job<Input, Db>;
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
    runEnqueued(tx: Tx, options?: {
        until?: Date;
    }): Promise<EnqueuedJob[]>;
}
export {};
