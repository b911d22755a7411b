// The types that describe jobs, which the producer and the worker share.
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
  /** The time after which no attempt starts, if the job has one. */
  expiresAt?: Date | undefined
  /** From -100 to 100. It is 0 if the job has none. */
  priority?: number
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
  /** Limits that apply across all worker processes. `burst` jobs may start together under a rate limit, instead of one. */
  limit?: { atOnce?: number; atOncePerKey?: number; perSecond?: number; perSecondPerKey?: number; burst?: number }
  /** Lets this rule switch off the order and the limits of a wider rule, such as a group's. */
  override?: boolean
}

/** Durations are strings such as '90s', '1h30m' or '3d'. */
export interface JobOptions<Result = unknown, Refusal = unknown> extends Rule {
  /** A queue has its own concurrency, so that its jobs do not delay those of other queues. */
  queue?: string
  /** The priority of jobs of this kind, unless they are enqueued with another one. It needs a limit. */
  priority?: number
  /** The events for which `publish` enqueues this job, such as `orders.placed` or `orders.>`. */
  listen?: readonly string[]
  /** Enqueues the job periodically, with the payload `{}`. */
  cron?: string
  /** The time zone of `cron`. The default is UTC. */
  timeZone?: string
  /** The time limit for one attempt. The default is ten minutes, or 30 seconds for a transactional job. */
  timeout?: string
  /** How long a failing job is retried. By default, its last attempt starts within 23 hours of the first. */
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
  /** Any string, such as an order number. Jobs with the same name and once key get the same ID, and run once. */
  onceKey?: string
  /** Any UUID. IDs are global: of all jobs with the same ID, only one runs, even if their names differ. Prefer `onceKey`. */
  id?: string
  /** Groups jobs for `ordered` and for the limits per key. */
  key?: string
  /** The earliest time at which the job runs. */
  runAt?: Date
  /** No attempt starts after this time. The job then ends as `expired`. It cannot be combined with `uniqueKey`. */
  expiresAt?: Date
  /** From -100 to 100. Of the jobs that wait for the same limit, the job with the highest priority starts next. */
  priority?: number
  /** Merges the job into a waiting job that has the same name and unique key. */
  uniqueKey?: string
  /** Delays a job that has a `uniqueKey`, so that its duplicates are merged into it. */
  wait?: string
  /** Debounces the job: each duplicate replaces the payload and restarts `wait`, for at most this long. */
  longestWait?: string
  headers?: Record<string, string>
}

export interface ScheduleOptions extends Pick<EnqueueOptions, 'key' | 'headers' | 'priority'> {
  /** Identifies the schedule among all schedules of the database, including those of other kinds of job. */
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

/** The options apply to each job of the event. Publishing the same `id` again repeats nothing. */
export type PublishOptions = Pick<EnqueueOptions, 'id' | 'key' | 'headers' | 'expiresAt' | 'priority'>

/** A job for `enqueueMany`, as returned by `Job.prepare`. */
export interface PreparedJob {
  readonly kind: { name: string; subject: string; options: { schema?: Schema; priority?: number } }
  readonly payload: unknown
  readonly options: EnqueueOptions
}
