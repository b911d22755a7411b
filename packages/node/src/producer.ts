// Every way of creating jobs checks their payloads, passes through the middleware, and then runs one statement.
import { randomUUID } from 'node:crypto'
import { types } from 'node:util'
import { type Database, query, type Row } from './database.js'
import { milliseconds } from './duration.js'
import { describe, warnOnce } from './errors.js'
import type { Listeners } from './events.js'
import { fromJSON, toJSON } from './json.js'
import { type Middleware, type OutgoingJob, surround } from './middleware.js'
import { afterOptions, checkOptions, enqueueOptions, scheduleOptions } from './options.js'
import { JetboxError } from './outcomes.js'
import { checkPriority, priorityHeaders } from './priority.js'
import { parse } from './schema.js'
import type { PreparedJob, PublishOptions, ScheduleOptions } from './types.js'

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

// One row for all IDs is faster than one row each.
export const enqueueSQL = `SELECT array_to_string(ARRAY (SELECT jetbox.enqueue_many($1::text::json)), ',') AS ids`
const commonArguments = 'subject => $1::text, payload => $2::text::json, key => $3::text, headers => $4::text::json'
const afterSQL = `SELECT jetbox.after(${commonArguments}, message_ids => string_to_array($5::text, ',')::uuid[])::text AS ids`
const everySQL = `SELECT FROM jetbox.every(${commonArguments},
  name => $5::text, cron => $6::text, time_zone => $7::text, overlap => $8::text)`

const publishSQL = `SELECT array_to_string(jetbox.insert_event(${commonArguments},
  message_id => $5::text::uuid, program => $6::text, listeners => $7::text::jsonb, is_handler => $8::text::boolean), ',') AS ids`

const slowSeconds = 5

const expiryHeader = 'Job-Expires-At'

/** Returns a job's expiry time. */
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
  headers ? JSON.stringify(headers) : null,
]

const idsOf = (row: Row | undefined): string[] => row?.ids?.split(',') ?? []

export class Producer<Db> {
  constructor(
    private readonly database: Pick<Database<Db>, 'query' | 'pool'>,
    private readonly middleware: Pick<Middleware, 'enqueue'>[],
    private readonly missingLimits: ReadonlyMap<string, string | undefined>,
    private readonly listeners: Listeners,
  ) {}

  async enqueue(tx: Db, jobs: readonly PreparedJob[]): Promise<string[]> {
    for (const { kind, options } of jobs) checkOptions(`job ${kind.name}`, options, enqueueOptions)
    if (jobs.length === 0) return []
    return this.send(jobs, encoded => this.run(tx, enqueueSQL, [JSON.stringify(encoded)]).then(idsOf))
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

  async publish(tx: Db, subject: string, payload: unknown, options: PublishOptions): Promise<string[]> {
    checkOptions(`event ${subject}`, options, ['id', ...afterOptions])
    return this.send([{ kind: { name: subject, subject, options: {} }, payload, options }], encoded => {
      const own = [this.listeners.program, this.listeners.matching(subject), `${this.listeners.subjects.has(subject)}`]
      return this.run(tx, publishSQL, [...encoded.flatMap(commonParams), options.id ?? null, ...own]).then(idsOf)
    })
  }

  async every(tx: Db, job: PreparedJob, options: ScheduleOptions): Promise<void> {
    const { name, cron, timeZone = 'UTC', overlap = 'skip' } = options
    checkOptions(`schedule of job ${job.kind.name}`, options, scheduleOptions)
    await this.send([job], async encoded => {
      const params = [...encoded.map(withoutTrace).flatMap(commonParams), name, cron, timeZone, overlap]
      await this.run(tx, everySQL, params)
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
        const received = fromJSON(encoded.payload_text) // the worker will parse this, and not the caller's object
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
      if (options.expiresAt != null) outgoing.headers[expiryHeader] = expiry(options.expiresAt, label)
      return { encoded, outgoing }
    })
    // Wait only if necessary, so that the statement is sent before COMMIT even if the caller forgets to await it.
    if (checks.length > 0) await Promise.all(checks)

    const outgoing = entries.map(entry => entry.outgoing)
    const layers = this.middleware.flatMap(each => each.enqueue?.bind(each, outgoing) ?? [])
    return surround(layers, async () => {
      for (const { encoded, outgoing } of entries) {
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

function encode({ kind, payload, options }: PreparedJob, label: string): Encoded {
  if (options.runAt && !options.runAt.toISOString) throw new JetboxError(`${label}: runAt must be a Date`)
  for (const name of ['key', 'uniqueKey', 'onceKey'] as const) {
    // String() would give all objects the same key.
    if (text(options[name]) === String({})) throw new JetboxError(`${label}: ${name} must be a string`)
  }
  if (Symbol.iterator in Object(options.headers))
    throw new JetboxError(`${label}: headers must be a plain object: convert them with Object.fromEntries`)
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
