// Every way of creating jobs checks their payloads, passes through the middleware, and then runs one statement.
import { randomUUID } from 'node:crypto'
import { types } from 'node:util'
import { type Database, query } from './database.js'
import { milliseconds } from './duration.js'
import { describe } from './errors.js'
import type { EnqueueOptions, ScheduleOptions } from './job.js'
import { type Middleware, type OutgoingJob, surround } from './middleware.js'
import { checkOptions, enqueueOptions } from './options.js'
import { JetboxError } from './outcomes.js'
import { parse, type Schema } from './schema.js'

/** A job for `enqueueMany`, as returned by `Job.prepare`. */
export interface PreparedJob {
  readonly kind: { name: string; subject: string; options: { schema?: Schema } }
  readonly payload: unknown
  readonly options: EnqueueOptions
}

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
const everySQL = `SELECT NULL::text AS ids
  FROM jetbox.every(${commonArguments}, name => $5::text, cron => $6::text, time_zone => $7::text, overlap => $8::text)`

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

export class Producer<Db> {
  constructor(
    private readonly database: Pick<Database<Db>, 'query'>,
    private readonly middleware: Pick<Middleware, 'enqueue'>[],
  ) {}

  async enqueue(tx: Db, jobs: readonly PreparedJob[]): Promise<string[]> {
    for (const { kind, options } of jobs) checkOptions(kind.name, options, enqueueOptions)
    return jobs.length === 0 ? [] : this.send(tx, jobs, enqueueSQL, encoded => [toJSON(encoded)])
  }

  async after(tx: Db, ids: readonly string[], job: PreparedJob): Promise<string[]> {
    const added = { batch: finishedBatch(randomUUID(), ids.length) }
    return this.send(tx, [job], afterSQL, encoded => [...encoded.flatMap(commonParams), ids.join()], added)
  }

  async every(
    tx: Db,
    job: PreparedJob,
    { name, cron, timeZone = 'UTC', overlap = 'skip' }: ScheduleOptions,
  ): Promise<void> {
    const options = [name, cron, timeZone, overlap]
    await this.send(tx, [job], everySQL, encoded => [...encoded.map(withoutTrace).flatMap(commonParams), ...options])
  }

  /** `added` has the properties that jetbox will add to the payload, and that a schema may require. */
  private async send(
    tx: Db,
    jobs: readonly PreparedJob[],
    sql: string,
    params: (encoded: Encoded[]) => (string | null)[],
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
      const outgoing: OutgoingJob = { name: kind.name, payload, key: options.key, headers: { ...options.headers } }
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
      const [row] = await query(this.database, tx, sql, params(entries.map(entry => entry.encoded)))
      return row?.ids?.split(',') ?? []
    })
  }
}

/** JavaScript callers may pass a number or a bigint as a key. */
const text = (value: unknown): string | undefined => (value === undefined || value === null ? undefined : String(value))

function encode({ kind, payload, options }: PreparedJob, label: string): Encoded {
  if (options.runAt && !options.runAt.toISOString) throw new JetboxError(`${label}: runAt must be a Date`)
  try {
    return {
      subject: kind.subject,
      payload_text: toJSON(payload),
      key: text(options.key),
      message_id: options.id,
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
