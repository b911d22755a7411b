import { type Config, configure } from './config.js'
import { type Logger, start } from './daemon.js'
import { type Database, surviveDisconnects } from './database.js'
import { type Definition, Job, type JobContext, type JobOptions, type TransactionContext } from './job.js'
import { type Declined, JetboxError } from './outcomes.js'
import { type EnqueuedJob, TestRunner } from './testing.js'
import { Worker } from './worker.js'

export type { Logger }

export interface JetboxOptions<Tx extends Db, Db> {
  /** An adapter from jetbox/pg, jetbox/drizzle or jetbox/kysely. */
  db: Database<Tx, Db>
  /** The daemon's connection to Postgres. The default is the pool's connection string, or else DATABASE_URL. */
  url?: string
  /** Concurrent jobs in this process, in total or by queue. By default, the queues share the pool's size minus two. */
  concurrency?: number | Record<string, number>
  /** The address of the dashboard, health checks and metrics, such as '127.0.0.1:8080'. The default is a free port. */
  dashboard?: string
  /** Receives the daemon's log. The default is `console`. */
  logger?: Logger
  /** Called with the error of each failed attempt. */
  onError?(error: unknown, job: JobContext): unknown
  /** Further settings, in the format of jetbox.yaml. */
  config?: Config
  /** Further environment variables for the daemon. */
  env?: Record<string, string>
}

type Handler<Payload, Context, Result, Refusal> = (
  payload: Payload,
  context: Context,
) => Result | Declined<Refusal> | PromiseLike<Result | Declined<Refusal>>

type Arguments<Payload, Context, Result, Refusal> =
  | [handler: Handler<Payload, Context, Result, Refusal>]
  | [options: JobOptions<Result, Refusal>, handler: Handler<Payload, Context, Result, Refusal>]

/** An application's jobs. Creating it and defining jobs does no I/O, so web processes can import it. */
export class Jetbox<Tx extends Db, Db = Tx> {
  private readonly jobs = new Map<string, Definition<Tx>>()
  private readonly tests: TestRunner<Tx, Db>
  private readonly logger: Logger
  private worker: Worker<Tx> | undefined

  constructor(private readonly options: JetboxOptions<Tx, Db>) {
    this.tests = new TestRunner(options.db, this.jobs)
    this.logger = options.logger ?? console
  }

  /** Defines a job that runs at least once, outside of any transaction. */
  job<Payload, Result, Refusal = never>(
    name: string,
    ...args: Arguments<Payload, JobContext, Result, Refusal>
  ): Job<Payload, Db> {
    return this.define(name, false, args)
  }

  /** Defines a job whose changes in `context.tx` are committed exactly once. */
  transactional<Payload, Result, Refusal = never>(
    name: string,
    ...args: Arguments<Payload, TransactionContext<Tx>, Result, Refusal>
  ): Job<Payload, Db> {
    return this.define(name, true, args)
  }

  private define<Payload>(name: string, transactional: boolean, args: unknown[]): Job<Payload, Db> {
    const subject = `jobs.${name}`
    if (!/^[\w-]+(\.[\w-]+)*$/.test(name)) {
      throw new JetboxError(`"${name}" is not a valid job name: use letters, digits, dashes, underscores and dots`)
    }
    if (this.jobs.has(subject)) throw new JetboxError(`the job ${name} is defined twice: rename one of them`)
    if (this.worker) throw new JetboxError(`the job ${name} was defined after run() was called: define it earlier`)
    const [options, handler] = args.length === 1 ? [{}, ...args] : args
    this.jobs.set(subject, { name, subject, transactional, options, handler } as Definition<Tx>)
    return new Job(subject, this.options.db)
  }

  /** Installs or upgrades the schema. `run` also does this, if its database user is allowed to. */
  async migrate(): Promise<void> {
    await start(['migrate', 'up'], this.environment(), this.logger, line => this.logger.info(line)).exited
  }

  /**
   * Runs jobs until SIGINT, SIGTERM or `stop`, and then waits for those that are running. It rejects if the daemon
   * cannot start or dies.
   */
  async run(): Promise<void> {
    if (this.worker) throw new JetboxError('run() has already been called: to run more jobs at once, set concurrency')
    const { db, onError = () => {} } = this.options
    const stop = (): void => this.worker?.stop()
    const config = configure([...this.jobs.values()], this.options, db.pool?.options.max ?? 10)
    const { jobs, logger } = this
    this.worker = new Worker<Tx>({ jobs, database: db, config, env: this.environment(), logger, onError })
    if (db.pool) surviveDisconnects(db.pool, message => logger.warn(`jetbox: ${message}`))
    process.on('SIGINT', stop).on('SIGTERM', stop)
    try {
      await this.worker.exited
    } finally {
      process.off('SIGINT', stop).off('SIGTERM', stop)
      this.worker = undefined
    }
  }

  /** Shuts the worker down gracefully, and waits for that. */
  async stop(): Promise<void> {
    this.worker?.stop()
    await this.worker?.exited
  }

  /** For tests: lists the jobs that tx has enqueued, except for those that `runEnqueued` has run. */
  enqueued(tx: Tx): Promise<EnqueuedJob[]> {
    return this.tests.enqueued(tx)
  }

  /**
   * For tests: uses tx to run the jobs that it has enqueued, including their follow-up jobs, and returns them.
   * Scheduled jobs run if they are due by `until`. If a handler throws, so does this method.
   */
  runEnqueued(tx: Tx, { until }: { until?: Date } = {}): Promise<EnqueuedJob[]> {
    return this.tests.runEnqueued(tx, until)
  }

  private environment(): NodeJS.ProcessEnv {
    const { db, dashboard, env } = this.options
    const url = this.options.url ?? db.pool?.options.connectionString ?? process.env.DATABASE_URL
    if (!url)
      throw new JetboxError('jetbox needs the URL of the database: pass url to new Jetbox(), or set DATABASE_URL')
    return { DATABASE_URL: url, DATABASE_URL_FILE: undefined, HTTP_ADDR: dashboard, ...env }
  }
}
