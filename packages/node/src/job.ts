import type { PreparedJob, Producer } from './producer.js'
import type { Schema } from './schema.js'

/** What a handler knows about the job that it is running. */
export interface JobContext {
  id: string
  name: string
  key: string | undefined
  headers: Record<string, string>
  /** Starts at 1, and increases with each failure. */
  attempt: number
  /** When the job was enqueued, if jetbox knows. For a scheduled job, this is when it was due. */
  enqueuedAt?: Date | undefined
  /** The same for every attempt. Pass it to the services that you call. */
  idempotencyKey: string
  /** Aborted when the job times out or is cancelled, and shortly before a shutdown stops waiting for it. */
  signal: AbortSignal
  /** The value that an earlier attempt passed to `saveCursor`. */
  cursor: string | undefined
  /** Reports progress from 0 to 100, which the dashboard shows. */
  progress(percent: number, note?: string): void
  /** Saves the position from which the next attempt resumes. */
  saveCursor(cursor: string): void
}

/** The context of a transactional job. It has no cursor, because a failed attempt is rolled back. */
export interface TransactionContext<Tx> extends Omit<JobContext, 'cursor' | 'saveCursor'> {
  tx: Tx
}

/** A job that accepts this payload. */
export interface Next<Payload> {
  readonly subject: string
  /** Exists only for the type checker. */
  readonly accepts?: (payload: Payload) => void
}

/** The order and the limits of one kind of job, or of a group. */
export interface Rule {
  /** Runs jobs with the same key one at a time, in the order in which they were enqueued. */
  ordered?: boolean
  /** Lets an ordered key continue after a dead letter. */
  skipDead?: boolean
  /** Serves the keys in round-robin order, so that one key's backlog does not delay the others. */
  fair?: boolean
  /** Limits that apply across all worker processes. */
  limit?: { atOnce?: number; atOncePerKey?: number; perSecond?: number; perSecondPerKey?: number }
}

/** Durations are strings such as '90s', '1h30m' or '3d'. */
export interface JobOptions<Result = unknown, Refusal = unknown> extends Rule {
  /** A queue has its own concurrency, so that its jobs do not delay those of other queues. */
  queue?: string
  /** Enqueues the job periodically, with the payload `{}`. */
  cron?: string
  /** The time zone of `cron`. The default is UTC. */
  timeZone?: string
  /** The limit for one attempt. The default is 30 seconds. */
  timeout?: string
  /** How long a failing job is retried. The default is one day. */
  giveUpAfter?: string
  maxAttempts?: number
  /** The delay before the first retry, which grows with each failure. */
  retryDelay?: string
  /** The longest delay between two attempts. */
  maxRetryDelay?: string
  /** The job that runs after this one has succeeded, with its result as the payload and the same key. */
  next?: Next<Result>
  /** The job that runs instead of `next` if the handler returns `Declined`. */
  onDeclined?: Next<Refusal>
  /** The job that runs if this one becomes a dead letter. */
  onDead?: Next<{ id: string; subject: string; payload: unknown; attempts: number; reason: string }>
}

export interface EnqueueOptions {
  /** The job's ID, which must be a UUID. A job that is enqueued twice with the same ID runs once. */
  id?: string
  /** Groups jobs for `ordered` and for the limits per key. */
  key?: string
  /** The earliest time at which the job runs. */
  runAt?: Date
  /** Merges the job into a waiting job that has the same name and unique key. */
  uniqueKey?: string
  /** Delays a job that has a `uniqueKey`, so that its duplicates are merged into it. */
  wait?: string
  /** Debounces the job: each duplicate replaces the payload and restarts `wait`, for at most this long. */
  longestWait?: string
  headers?: Record<string, string>
}

export interface ScheduleOptions extends Pick<EnqueueOptions, 'key' | 'headers'> {
  /** Identifies the schedule among all schedules of the database. */
  name: string
  cron: string
  /** The default is UTC. */
  timeZone?: string
  /** What happens if the previous run has not finished. The default is 'skip'. */
  overlap?: 'skip' | 'queue'
}

/** A job as the worker sees it. */
export interface Definition<Tx> {
  name: string
  subject: string
  options: JobOptions<never, never> & { schema?: Schema }
  transactional: boolean
  handler(payload: unknown, context: JobContext & { tx?: Tx }): unknown
}

/** A kind of job, as returned by `Jetbox.job` and `Jetbox.transactional`. */
export class Job<Payload, Db> implements Next<Payload> {
  declare readonly accepts?: (payload: Payload) => void
  readonly subject: string

  constructor(
    private readonly kind: PreparedJob['kind'],
    private readonly producer: Producer<Db>,
  ) {
    this.subject = kind.subject
  }

  /** Enqueues a job as part of the transaction tx, and returns its ID. The job runs only if tx commits. */
  async enqueue(tx: Db, payload: Payload, options: EnqueueOptions = {}): Promise<string> {
    const [id] = await this.producer.enqueue(tx, [this.prepare(payload, options)])
    return id as string
  }

  /** Describes a job for `Jetbox.enqueueMany`, without enqueuing it. */
  prepare(payload: Payload, options: EnqueueOptions = {}): PreparedJob {
    return { kind: this.kind, payload, options }
  }

  /**
   * Enqueues a job that runs once all of the given jobs have ended, and returns its ID. tx must have enqueued those jobs.
   * jetbox adds their outcomes to the payload, as `batch`.
   */
  async enqueueAfter(
    tx: Db,
    ids: readonly string[],
    payload: Omit<Payload, 'batch'>,
    options: Pick<EnqueueOptions, 'key' | 'headers'> = {},
  ): Promise<string> {
    const [id] = await this.producer.after(tx, ids, this.prepare(payload as Payload, options))
    return id as string
  }

  /** Creates or changes a schedule that enqueues this job periodically, until `Jetbox.unschedule` removes it. */
  schedule(tx: Db, payload: Payload, options: ScheduleOptions): Promise<void> {
    return this.producer.every(tx, this.prepare(payload, options), options)
  }
}
