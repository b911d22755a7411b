// Every way of creating jobs checks their payloads, passes through the middleware, and then runs one statement.
import { randomUUID } from 'node:crypto'
import { types } from 'node:util'
import { type Database, query, type Row } from './database.js'
import { milliseconds } from './duration.js'
import { describe, warn, warnOnce } from './errors.js'
import { type Middleware, type OutgoingJob, surround } from './middleware.js'
import { afterOptions, checkOptions, enqueueOptions, scheduleOptions } from './options.js'
import { JetboxError } from './outcomes.js'
import { checkPriority, priorityHeaders } from './priority.js'
import { parse } from './schema.js'
import { nameOf } from './status.js'
import type { PreparedJob, ScheduleOptions } from './types.js'

/** A job in the format of jetbox.enqueue_many. */
interface Encoded extends Record<string, unknown> {
  subject: string
  payload_text: string
  key: string | undefined
  headers?: Record<string, string>
}

/** The outcomes of the jobs that `after` has waited for. jetbox adds them to the payload, as `batch`. */
export interface Batch {
  id: string
  total: number
  done: number
  dead: number
  cancelled: number
  expired: number
}

export const finishedBatch = (id: string, total: number): Batch => ({
  id,
  total,
  done: total,
  dead: 0,
  cancelled: 0,
  expired: 0,
})

/** Encodes a payload or result, with null in place of undefined. */
export const toJSON = (value: unknown): string => JSON.stringify(value) ?? 'null'

// One row for all IDs is faster than one row each.
export const enqueueSQL = `SELECT array_to_string(ARRAY (SELECT jetbox.enqueue_many($1::text::json)), ',') AS ids`
const commonArguments = 'subject => $1::text, payload => $2::text::json, key => $3::text, headers => $4::text::json'
const afterSQL = `SELECT jetbox.after(${commonArguments}, message_ids => string_to_array($5::text, ',')::uuid[])::text AS ids`
// The subquery does not see the change, so it returns the subject that the schedule had before.
const everySQL = `SELECT (SELECT r.subject FROM jetbox.repeat r WHERE r.name = s.name) AS former
  FROM (SELECT $1::text AS subject, $2::text::json AS payload, $3::text AS key, $4::text::json AS headers, $5::text AS name) s,
  jetbox.every(s.name, $6::text, s.subject, s.payload, $7::text, s.key, s.headers, $8::text)`

const slowSeconds = 5

export const expiryHeader = 'Job-Expires-At'

/** Returns a job's expiry time. Like the daemon, this ignores an invalid header, which another publisher may send. */
export function expiryOf(headers: Record<string, string>): Date | undefined {
  const time = new Date(headers[expiryHeader] ?? '')
  return Number.isNaN(time.getTime()) ? undefined : time
}

/** Otherwise all runs of a schedule would join the trace of the request that created it. */
function withoutTrace(job: Encoded): Encoded {
  if (!job.headers) return job
  const kept = Object.entries(job.headers).filter(([name]) => !/^(traceparent|tracestate|sentry-trace)$/i.test(name))
  return { ...job, headers: Object.fromEntries(kept) }
}

const commonParams = ({ subject, payload_text, key, headers }: Encoded): (string | null)[] => [
  subject,
  payload_text,
  key ?? null,
  headers ? toJSON(headers) : null,
]

const idsOf = (row: Row | undefined): string[] => row?.ids?.split(',') ?? []

export class Producer<Db> {
  constructor(
    private readonly database: Pick<Database<Db>, 'query' | 'pool'>,
    private readonly middleware: Pick<Middleware, 'enqueue'>[],
    private readonly missingLimits: ReadonlyMap<string, string | undefined>,
  ) {}

  async enqueue(tx: Db, jobs: readonly PreparedJob[]): Promise<string[]> {
    for (const { kind, options } of jobs) checkOptions(`job ${kind.name}`, options, enqueueOptions)
    if (jobs.length === 0) return []
    return this.send(jobs, encoded => this.run(tx, enqueueSQL, [toJSON(encoded)]).then(idsOf))
  }

  async after(tx: Db, ids: readonly string[], job: PreparedJob): Promise<string[]> {
    checkOptions(`enqueueAfter of job ${job.kind.name}`, job.options, afterOptions)
    const added = { batch: finishedBatch(randomUUID(), ids.length) }
    return this.send(
      [job],
      encoded => this.run(tx, afterSQL, [...encoded.flatMap(commonParams), ids.join()]).then(idsOf),
      added,
    )
  }

  async every(tx: Db, job: PreparedJob, options: ScheduleOptions): Promise<void> {
    const { name, cron, timeZone = 'UTC', overlap = 'skip' } = options
    checkOptions(`schedule of job ${job.kind.name}`, options, scheduleOptions)
    await this.send([job], async encoded => {
      const params = [...encoded.map(withoutTrace).flatMap(commonParams), name, cron, timeZone, overlap]
      const former = (await this.run(tx, everySQL, params))?.former
      if (former && former !== job.kind.subject) {
        const fix = 'all kinds of job share the names of schedules, so use two names to keep both'
        warn(`the schedule ${name} of job ${nameOf(former)} was replaced by one of job ${job.kind.name}: ${fix}`)
      }
      return []
    })
  }

  /** Transactions that each wait for a second connection can exhaust the pool, and then wait forever. */
  private async run(tx: Db, sql: string, params: (string | null)[]): Promise<Row | undefined> {
    const timer = setTimeout(() => {
      if (Reflect.get(this.database.pool ?? {}, 'waitingCount') === 0) return // the statement has a connection
      const fix = 'inside a transaction, pass that transaction instead of the pool or the client'
      warnOnce(`enqueue has been waiting for ${slowSeconds} seconds, probably for a connection from the pool: ${fix}`)
    }, slowSeconds * 1000)
    try {
      return (await query(this.database, tx, sql, params))[0]
    } finally {
      clearTimeout(timer)
    }
  }

  /** `added` has the properties that jetbox will add to the payload, and that a schema may require. */
  private async send(
    jobs: readonly PreparedJob[],
    statement: (encoded: Encoded[]) => Promise<string[]>,
    added?: object,
  ): Promise<string[]> {
    const checks: unknown[] = []
    const entries = jobs.map((job, index) => {
      const { kind, payload, options } = job
      const label = jobs.length === 1 ? `job ${kind.name}` : `job at index ${index} (${kind.name})`
      const encoded = encode(job, label)
      if (kind.options.schema) {
        const received = JSON.parse(encoded.payload_text) // the worker will parse this, and not the caller's object
        const check = parse(kind.options.schema, added ? { ...received, ...added } : received, label)
        if (types.isPromise(check)) checks.push(check, Promise.allSettled([check])) // it stays handled if a later job throws
      }
      checkPriority(label, options.priority, this.missingLimits.get(kind.subject))
      const headers = {
        ...priorityHeaders(kind.options.priority),
        ...options.headers,
        ...priorityHeaders(options.priority),
      }
      const outgoing: OutgoingJob = { name: kind.name, payload, key: options.key, headers }
      const expires = options.expiresAt == null ? undefined : expiry(options.expiresAt, label)
      if (expires) outgoing.headers[expiryHeader] = expires
      return { encoded, outgoing, expires }
    })
    // Wait only if necessary, so that the statement is sent before COMMIT even if the caller forgets to await it.
    if (checks.length > 0) await Promise.all(checks)

    const outgoing = entries.map(entry => entry.outgoing)
    const layers = this.middleware.flatMap(each => each.enqueue?.bind(each, outgoing) ?? [])
    return surround(layers, async () => {
      for (const { encoded, outgoing, expires } of entries) {
        if ((outgoing.headers[expiryHeader] ?? expires) !== expires) warnAboutExpiry(outgoing.name)
        if (Object.keys(outgoing.headers).length > 0) encoded.headers = outgoing.headers
      }
      return statement(entries.map(entry => entry.encoded))
    })
  }
}

/** JavaScript callers may pass a number or a bigint as a key. */
const text = (value: unknown): string | undefined => (value === undefined || value === null ? undefined : String(value))

function expiry(time: Date, label: string): string {
  if (types.isDate(time) && !Number.isNaN(time.getTime())) return time.toISOString()
  throw new JetboxError(`${label}: expiresAt must be a valid Date`)
}

function warnAboutExpiry(name: string): void {
  const fix = 'forward only the headers that you need, and use the option expiresAt if the job should expire'
  warnOnce(`job ${name} was enqueued with ${expiryHeader} in its headers, so it expires at that time: ${fix}`)
}

function encode({ kind, payload, options }: PreparedJob, label: string): Encoded {
  if (options.runAt && !options.runAt.toISOString) throw new JetboxError(`${label}: runAt must be a Date`)
  // String() would give all objects the same key, and only one of their jobs would run.
  if (text(options.onceKey) === String({})) throw new JetboxError(`${label}: onceKey must be a string`)
  try {
    return {
      subject: kind.subject,
      payload_text: toJSON(payload),
      key: text(options.key),
      message_id: options.id,
      once_key: text(options.onceKey),
      unique_key: text(options.uniqueKey),
      wait: interval(options.wait),
      longest_wait: interval(options.longestWait),
      run_at: options.runAt?.toISOString(),
    }
  } catch (cause) {
    throw new JetboxError(`${label}: its payload or an option cannot be encoded: ${describe(cause).message}`, { cause })
  }
}

const interval = (duration: string | undefined): string | undefined =>
  duration === undefined ? undefined : `${milliseconds(duration) / 1000} seconds`
