import { missingLimit } from './config.js'
import { query } from './database.js'
import { warn } from './errors.js'
import { Listeners } from './events.js'
import { type DeclaredJob, Job } from './job.js'
import { migrate, work } from './launch.js'
import { toLogger } from './logger.js'
import type { Middleware } from './middleware.js'
import { checkJetboxOptions, checkJobOptions, checkOptions, jobOptions, mergeOptions } from './options.js'
import { type Declined, JetboxError } from './outcomes.js'
import { checkPriority } from './priority.js'
import { Producer } from './producer.js'
import type { Schema } from './schema.js'
import type { ConstructorOptions } from './settings.js'
import { type JobStatus, status, type WaitOptions, waitFor } from './status.js'
import { type EnqueuedJob, TestRunner } from './testing.js'
import type { Definition, JobContext, JobOptions, PreparedJob, PublishOptions, TransactionContext } from './types.js'

type Handler<Payload, Context, Result, Refusal> = (
  payload: Payload,
  context: Context,
) => Result | Declined<Refusal> | PromiseLike<Result | Declined<Refusal>>

type Arguments<Payload, Context, Result, Refusal> =
  | [handler: Handler<Payload, Context, Result, Refusal>]
  | [options: JobOptions<Result, Refusal>, handler: Handler<Payload, Context, Result, Refusal>]

/** The next steps depend on the handler's result, so they are defined together with the handler. */
type DeclareOptions = Omit<JobOptions, 'next' | 'onDeclined'>

/** An application's jobs. Creating it and defining jobs does no I/O, so web processes can import it. */
export class Jetbox<Tx extends Db, Db = Tx> {
  private readonly declared = new Set<string>()
  private readonly jobs = new Map<string, Definition<Tx>>()
  private readonly middleware: Middleware<Tx>[] = []
  /** Advice on adding a limit, by subject. A job that is only declared has no entry, as the worker may define its limit. */
  private readonly missingLimits = new Map<string, string | undefined>()
  private readonly listeners: Listeners
  private readonly producer: Producer<Db>
  private readonly tests: TestRunner<Tx, Db>
  private worker: { stopping: AbortController; exited: Promise<void> } | undefined

  constructor(private readonly options: ConstructorOptions<Tx, Db>) {
    checkJetboxOptions(options)
    this.listeners = new Listeners(options.config)
    this.producer = new Producer(options.db, this.middleware, this.missingLimits, this.listeners)
    this.tests = new TestRunner(options.db, this.jobs, this.middleware)
  }

  /** Like the other overload, with a schema that validates in `enqueue` and parses the payload for the handler. */
  declare<Input, Payload>(
    name: string,
    options: DeclareOptions & { schema: Schema<Input, Payload> },
  ): DeclaredJob<Input, Db, Payload>
  /** Declares a job that can be enqueued. The worker defines its handler by passing it to `job` or `transactional`. */
  declare<Payload>(name: string, options?: DeclareOptions): DeclaredJob<Payload, Db>
  declare(name: string, options: DeclareOptions = {}): Job<unknown, Db> {
    const subject = subjectOf(name)
    if (this.declared.has(name) || this.jobs.has(subject)) throw definedTwice(name)
    checkOptions(`job ${name}`, options, jobOptions)
    checkPriority(`job ${name}`, options?.priority)
    this.listeners.set(subject, options?.listen)
    this.declared.add(name)
    return new Job({ name, subject, options: options as Definition<Tx>['options'] }, this.producer)
  }

  /** Like the other overloads, for a job that `declare` has returned. */
  job<Input, Payload, Result, Refusal = never>(
    declared: DeclaredJob<Input, Db, Payload>,
    ...args: Arguments<Payload, JobContext, Result, Refusal>
  ): Job<Input, Db>
  /** Like the other overloads, with a schema that validates in `enqueue` and parses the payload for the handler. */
  job<Input, Payload, Result, Refusal = never>(
    name: string,
    options: JobOptions<Result, Refusal> & { schema: Schema<Input, Payload> },
    handler: Handler<Payload, JobContext, Result, Refusal>,
  ): Job<Input, Db>
  /** Defines a job that runs at least once, outside of any transaction. */
  job<Payload, Result, Refusal = never>(
    name: string,
    ...args: Arguments<Payload, JobContext, Result, Refusal>
  ): Job<Payload, Db>
  job(name: string | Job<unknown, Db>, ...args: unknown[]): Job<unknown, Db> {
    return this.define(name, false, args)
  }

  /** Like the other overloads, for a job that `declare` has returned. */
  transactional<Input, Payload, Result, Refusal = never>(
    declared: DeclaredJob<Input, Db, Payload>,
    ...args: Arguments<Payload, TransactionContext<Tx>, Result, Refusal>
  ): Job<Input, Db>
  /** Like the other overloads, with a schema that validates in `enqueue` and parses the payload for the handler. */
  transactional<Input, Payload, Result, Refusal = never>(
    name: string,
    options: JobOptions<Result, Refusal> & { schema: Schema<Input, Payload> },
    handler: Handler<Payload, TransactionContext<Tx>, Result, Refusal>,
  ): Job<Input, Db>
  /** Defines a job whose changes in `context.tx` are committed exactly once. */
  transactional<Payload, Result, Refusal = never>(
    name: string,
    ...args: Arguments<Payload, TransactionContext<Tx>, Result, Refusal>
  ): Job<Payload, Db>
  transactional(name: string | Job<unknown, Db>, ...args: unknown[]): Job<unknown, Db> {
    return this.define(name, true, args)
  }

  private define(job: string | Job<unknown, Db>, transactional: boolean, args: unknown[]): Job<unknown, Db> {
    const declared = typeof job === 'object' ? job.prepare(null).kind : undefined
    const name = declared?.name ?? (job as string)
    const subject = subjectOf(name)
    if (this.jobs.has(subject) || (!declared && this.declared.has(name))) throw definedTwice(name)
    if (this.worker) throw new JetboxError(`the job ${name} was defined after run() was called: define it earlier`)
    const [given, handler] = args.length === 1 ? [{}, ...args] : args
    if (typeof handler !== 'function')
      throw new JetboxError(`the job ${name} cannot run: pass its handler last, after the options`)
    const options = declared ? mergeOptions(declared.options, given as typeof declared.options) : given
    const definition = { name, subject, transactional, options, handler } as Definition<Tx>
    checkJobOptions(name, definition.options)
    this.checkPriorities(definition, declared)
    this.listeners.set(subject, definition.options?.listen)
    this.jobs.set(subject, definition)
    return new Job(definition, this.producer)
  }

  private checkPriorities(job: Definition<Tx>, declared: PreparedJob['kind'] | undefined): void {
    const { priority, next, onDeclined, onDead } = job.options ?? {}
    if (declared && declared.options.priority !== priority) {
      throw new JetboxError(`job ${job.name}: priority applies when a job is enqueued: move it to declare()`)
    }
    const fix = missingLimit({ ...job, options: job.options ?? {} }, this.options)
    checkPriority(`job ${job.name}`, priority, fix)
    this.missingLimits.set(job.subject, fix)
    for (const step of [next, onDeclined, onDead]) {
      const kind = step instanceof Job ? step.prepare(null).kind : undefined
      if (!kind?.options?.priority || kind.options.priority === priority) continue
      warn(`job ${kind.name} inherits its priority when it follows job ${job.name}: give both the same priority`)
    }
  }

  /** Adds middleware around enqueueing and running. The first one is the outermost. */
  use(middleware: Middleware<Tx>): void {
    if (!middleware.enqueue && !middleware.run)
      throw new JetboxError('the middleware would never be called: give it the method enqueue, run or both')
    this.middleware.push(middleware)
  }

  /** Enqueues jobs of any kind in one statement and returns their IDs in order. If one is invalid, none is enqueued. */
  enqueueMany(tx: Db, jobs: readonly PreparedJob[]): Promise<string[]>
  async enqueueMany(tx: Db, jobs: readonly PreparedJob[], options?: unknown): Promise<string[]> {
    if (options) throw new JetboxError('enqueueMany has no third argument: pass the options of each job to prepare()')
    return this.producer.enqueue(tx, jobs)
  }

  /** Enqueues, as part of tx, one job for each handler that listens to the event. Returns the IDs of those jobs. */
  publish(tx: Db, subject: string, payload: unknown, options: PublishOptions = {}): Promise<string[]> {
    return this.producer.publish(tx, subject, payload, options)
  }

  /** Returns a job's state, progress, result and errors. It needs the role jetbox_api. */
  status<Result = unknown>(db: Db, id: string): Promise<JobStatus<Result>> {
    return status(this.options.db, db, id)
  }

  /** Returns a job's status once it ends, with any outcome, or rejects with a TimeoutError. Commit the job first. */
  async waitFor<Result = unknown>(db: Db, id: string, options: WaitOptions): Promise<JobStatus<Result>> {
    if (!options?.timeout) throw new JetboxError("waitFor needs a timeout: pass { timeout: '30s' }")
    checkOptions('waitFor', options, ['timeout', 'signal'])
    return waitFor(current => this.status<Result>(db, current), id, options)
  }

  /** Cancels a job if tx commits. It returns false if the job has ended, was merged or is unknown. */
  cancel(tx: Db, id: string): Promise<boolean> {
    return this.change(tx, 'SELECT jetbox.cancel($1::text::uuid)::text AS changed', [id])
  }

  /** Like `cancel` for many jobs, in one statement. It returns the IDs of the jobs that it has cancelled, sorted. */
  async cancelEach(tx: Db, ids: readonly string[]): Promise<string[]> {
    // A null among the IDs is joined as an empty string, which becomes NULL again and is skipped, as in `cancel`.
    const sql = `SELECT to_json(jetbox.cancel_each(string_to_array($1::text, ',', '')::uuid[]))::text AS changed`
    return JSON.parse((await this.write(tx, sql, [ids.join()])) ?? '[]')
  }

  /** Moves a job that was enqueued with `runAt`. It returns false if the job is no longer scheduled. */
  async reschedule(tx: Db, id: string, runAt: Date): Promise<boolean> {
    const sql = 'SELECT jetbox.reschedule($1::text::uuid, $2::text::timestamptz)::text AS changed'
    return this.change(tx, sql, [id, runAt.toISOString()])
  }

  /** Removes a schedule that `Job.schedule` has created. It returns false if there is none with this name. */
  unschedule(tx: Db, name: string): Promise<boolean> {
    const sql = `WITH removed AS (DELETE FROM jetbox.repeat WHERE name = $1::text RETURNING 1) SELECT 'true' AS changed FROM removed`
    return this.change(tx, sql, [name])
  }

  private async change(tx: Db, sql: string, params: string[]): Promise<boolean> {
    return (await this.write(tx, sql, params)) === 'true'
  }

  /** Runs a statement that changes jobs, and returns its column `changed`. */
  private async write(tx: Db, sql: string, params: string[]): Promise<string | null | undefined> {
    const [row] = await query<Db>(this.options.db, tx, sql, params)
    this.tests.changes++
    return row?.changed
  }

  /** Installs or upgrades the schema. `run` also does this, if its database user is allowed to. */
  migrate(): Promise<void> {
    return migrate(this.options)
  }

  /**
   * Runs jobs until SIGINT, SIGTERM or `stop`, and then waits for those that are running. A second SIGINT ends the
   * process immediately. It rejects if the daemon cannot start or dies.
   */
  run(): Promise<void>
  async run(options?: unknown): Promise<void> {
    if (options) throw new JetboxError('run takes no argument: pass options such as concurrency to new Jetbox()')
    if (this.worker) throw new JetboxError('run() has already been called: to run more jobs at once, set concurrency')
    for (const name of [...this.declared].filter(name => !this.jobs.has(subjectOf(name)))) {
      const fix = 'import the module that passes it to job() or transactional()'
      toLogger(this.options.logger).warn(
        `jetbox: the job ${name} is declared, but this worker has no handler for it: ${fix}`,
      )
    }
    const stopping = new AbortController()
    const exited = work(this.options, this.jobs, this.middleware, stopping).finally(() => {
      this.worker = undefined
    })
    this.worker = { stopping, exited }
    await exited
  }

  /** Shuts the worker down gracefully, and waits for that. */
  async stop(): Promise<void> {
    this.worker?.stopping.abort()
    await this.worker?.exited
  }

  /** For tests: makes the jobs with the option `listen` also receive the events that tx publishes in SQL. */
  async registerListeners(tx: Tx): Promise<void> {
    const sql = 'INSERT INTO jetbox.listener VALUES ($1::text, $2::text)'
    for (const { subject, options } of this.jobs.values()) {
      for (const pattern of options.listen ?? []) await query<Db>(this.options.db, tx, sql, [subject, pattern])
    }
  }

  /** For tests: lists the jobs that tx has enqueued, except for those that `runEnqueued` has run. */
  enqueued(tx: Tx): Promise<EnqueuedJob[]> {
    return this.tests.enqueued(tx)
  }

  /**
   * For tests: uses tx to run the jobs that it has enqueued, including their follow-up jobs, and returns them.
   * Scheduled jobs run if they are due by `until`. If a handler throws, so does this method.
   */
  async runEnqueued(tx: Tx, options: { until?: Date } = {}): Promise<EnqueuedJob[]> {
    checkOptions('runEnqueued', options, ['until'])
    return this.tests.runEnqueued(tx, options.until)
  }
}

function subjectOf(name: string): string {
  if (/^[\w-]+(\.[\w-]+)*$/.test(name)) return `jobs.${name}`
  throw new JetboxError(`"${name}" is not a valid job name: use letters, digits, dashes, underscores and dots`)
}

const definedTwice = (name: string): Error => new JetboxError(`the job ${name} is defined twice: rename one of them`)
