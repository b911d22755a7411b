import { type Config } from './config.js';
import { type Logger } from './daemon.js';
import { type Database } from './database.js';
import { Job, type JobContext, type JobOptions, type TransactionContext } from './job.js';
import { type Declined } from './outcomes.js';
import { type EnqueuedJob } from './testing.js';
export type { Logger };
export interface JetboxOptions<Tx extends Db, Db> {
    /** An adapter from jetbox/pg, jetbox/drizzle or jetbox/kysely. */
    db: Database<Tx, Db>;
    /** The daemon's connection to Postgres. The default is the pool's connection string, or else DATABASE_URL. */
    url?: string;
    /** Concurrent jobs in this process, in total or by queue. By default, the queues share the pool's size minus two. */
    concurrency?: number | Record<string, number>;
    /** The address of the dashboard, health checks and metrics, such as '127.0.0.1:8080'. The default is a free port. */
    dashboard?: string;
    /** Receives the daemon's log. The default is `console`. */
    logger?: Logger;
    /** Called with the error of each failed attempt. */
    onError?(error: unknown, job: JobContext): unknown;
    /** Further settings, in the format of jetbox.yaml. */
    config?: Config;
    /** Further environment variables for the daemon. */
    env?: Record<string, string>;
}
type Handler<Payload, Context, Result, Refusal> = (payload: Payload, context: Context) => Result | Declined<Refusal> | PromiseLike<Result | Declined<Refusal>>;
type Arguments<Payload, Context, Result, Refusal> = [handler: Handler<Payload, Context, Result, Refusal>] | [options: JobOptions<Result, Refusal>, handler: Handler<Payload, Context, Result, Refusal>];
/** An application's jobs. Creating it and defining jobs does no I/O, so web processes can import it. */
export declare class Jetbox<Tx extends Db, Db = Tx> {
    constructor(options: JetboxOptions<Tx, Db>);
    /** Defines a job that runs at least once, outside of any transaction. */
    job<Payload, Result, Refusal = never>(name: string, ...args: Arguments<Payload, JobContext, Result, Refusal>): Job<Payload, Db>;
    /** Defines a job whose changes in `context.tx` are committed exactly once. */
    transactional<Payload, Result, Refusal = never>(name: string, ...args: Arguments<Payload, TransactionContext<Tx>, Result, Refusal>): Job<Payload, Db>;
    /** Installs or upgrades the schema. `run` also does this, if its database user is allowed to. */
    migrate(): Promise<void>;
    /**
     * Runs jobs until SIGINT, SIGTERM or `stop`, and then waits for those that are running. It rejects if the daemon
     * cannot start or dies.
     */
    run(): Promise<void>;
    /** Shuts the worker down gracefully, and waits for that. */
    stop(): Promise<void>;
    /** For tests: lists the jobs that tx has enqueued, except for those that `runEnqueued` has run. */
    enqueued(tx: Tx): Promise<EnqueuedJob[]>;
    /**
     * For tests: uses tx to run the jobs that it has enqueued, including their follow-up jobs, and returns them.
     * Scheduled jobs run if they are due by `until`. If a handler throws, so does this method.
     */
    runEnqueued(tx: Tx, { until }?: {
        until?: Date;
    }): Promise<EnqueuedJob[]>;
}
