import { inspect } from 'node:util'
import type { Config } from './config.js'
import { type Daemon, type Logger, start } from './daemon.js'
import { type Database, query, sqlState } from './database.js'
import { type Definition, type JobContext, toJSON } from './job.js'
import { Declined, JetboxError, Permanent, RetryAfter, Snooze } from './outcomes.js'

/** The lines that the daemon writes, as described in docs/stdio.md. */
type Line = { type: 'ready'; url: string } | { type: 'cancel'; call: number; reason: string } | JobLine

interface JobLine {
  type: 'job'
  call: number
  handler: string
  id: string
  key?: string
  headers: Record<string, string>
  payload?: unknown
  payload_base64?: string
  attempt: number
  cursor?: string
  idempotency_key: string
}

export interface Setup<Tx> {
  jobs: Map<string, Definition<Tx>>
  database: Database<Tx>
  config: Config
  env: NodeJS.ProcessEnv
  logger: Logger
  onError(error: unknown, job: JobContext): unknown
}

/** The job has already ended, for example because it was cancelled, so the daemon ignores the reply. */
class AlreadyEnded extends Error {}

const endedTransaction =
  'the handler ran COMMIT or ROLLBACK on tx, which only jetbox may end: use a savepoint instead, ' +
  'and check which changes were committed before you redrive the job'
const abortedTransaction =
  'the handler caught a SQL error, which has aborted its transaction: rethrow the error, or use a savepoint'

/** One run of the daemon, and the handlers that it has started. */
export class Worker<Tx> {
  readonly exited: Promise<void>
  private readonly daemon: Daemon
  private readonly running = new Map<number, AbortController>()

  constructor(private readonly setup: Setup<Tx>) {
    this.daemon = start(['up', '--stdio'], setup.env, setup.logger, line => this.receive(JSON.parse(line)))
    this.send({ protocol: 1, config: setup.config })
    this.exited = this.daemon.exited.finally(() => {
      for (const call of this.running.values()) call.abort(new JetboxError('the jetbox process has exited'))
    })
  }

  stop(): void {
    this.send({ type: 'stop' })
  }

  private send(line: object): void {
    this.daemon.send(JSON.stringify(line))
  }

  private receive(line: Line): void {
    if (line.type === 'job') {
      void this.run(line)
    } else if (line.type === 'cancel') {
      const [message, name] = line.reason === 'timeout' ? ['timed out', 'TimeoutError'] : ['was stopped', 'AbortError']
      this.running.get(line.call)?.abort(new DOMException(`the job ${message}`, name))
    } else if (line.type === 'ready') {
      this.setup.logger.info(`jetbox: the dashboard is at ${line.url}`)
    }
  }

  private async run(line: JobLine): Promise<void> {
    const { call } = line
    const job = this.setup.jobs.get(line.handler)
    const controller = new AbortController()
    const context: JobContext = {
      id: line.id,
      name: job?.name ?? line.handler,
      key: line.key,
      headers: line.headers,
      attempt: line.attempt,
      idempotencyKey: line.idempotency_key,
      signal: controller.signal,
      cursor: line.cursor,
      progress: (percent, note = '') =>
        this.send({ type: 'progress', call, percent: Number(percent), note: String(note) }),
      saveCursor: cursor => this.send({ type: 'cursor', call, cursor: checkCursor(cursor) }),
    }
    this.running.set(call, controller)
    this.send({ type: 'started', call })
    try {
      if (!job) throw new JetboxError(`the handler for ${line.handler} in config needs sql, http or exec`)
      const payload = line.payload_base64 === undefined ? line.payload : Buffer.from(line.payload_base64, 'base64')
      const result = await (job.transactional ? this.transact(job, payload, context) : job.handler(payload, context))
      const type = result instanceof Declined ? 'declined' : 'done'
      this.daemon.send(`{"type":"${type}","call":${call},"result":${encode(result, job)}}`)
    } catch (error) {
      this.send({ call, ...failure(error) })
      if (!(error instanceof Snooze || error instanceof AlreadyEnded)) await this.report(error, context)
    } finally {
      this.running.delete(call)
    }
  }

  private transact(job: Definition<Tx>, payload: unknown, context: JobContext): Promise<unknown> {
    const { database } = this.setup
    return database.transaction(async tx => {
      const result = await Promise.resolve(job.handler(payload, { ...context, tx })).finally(() => {
        if (database.hasEnded?.(tx)) throw new Permanent(endedTransaction) // a retry could repeat committed changes
      })
      context.signal.throwIfAborted()
      const answer = result instanceof Declined ? 'jetbox.declined($3::text::json)' : '$3::text::json'
      try {
        const params = [context.id, job.subject, encode(result, job)]
        const sql = `SELECT FROM jetbox.answer_job($1::uuid, $2::text, ${answer})`
        // A result may contain sensitive data, so it must not be inlined in the SQL text.
        if (result === undefined && database.commitWith) await database.commitWith(tx, sql, params)
        else await query(database, tx, sql, params)
      } catch (cause) {
        if (sqlState(cause) === 'JB002') throw new AlreadyEnded('the job has already ended')
        if (sqlState(cause) === '25P02') throw new JetboxError(abortedTransaction, { cause })
        if (sqlState(cause) !== '22023' || result === undefined) throw cause
        throw new Permanent('the result is larger than 900000 bytes: store it elsewhere and return a reference to it')
      }
      return result
    })
  }

  private async report(error: unknown, context: JobContext): Promise<void> {
    try {
      await this.setup.onError(error, context)
    } catch (hookError) {
      this.setup.logger.error(`jetbox: onError has thrown ${inspect(hookError)}`)
    }
  }
}

/** Encodes a result. A result that is not JSON fails the job only if a next step needs it. A retry would not help. */
export function encode(result: unknown, { options }: Pick<Definition<unknown>, 'options'>): string {
  try {
    return toJSON(result instanceof Declined ? result.result : result)
  } catch (cause) {
    if (!(result instanceof Declined ? options.onDeclined : options.next)) return '{"unencodable":true}'
    const fix = 'return a value that JSON.stringify accepts'
    throw new Permanent(`the handler has finished, but its result cannot be passed to the next job: ${fix}`, { cause })
  }
}

export function checkCursor(cursor: string): string {
  if (Buffer.byteLength(cursor) <= 4000 && !/\p{Cc}/u.test(cursor)) return cursor
  throw new RangeError('a cursor must be text of at most 4000 bytes without control characters')
}

function failure(error: unknown): object {
  if (error instanceof Snooze) return { type: 'snooze', seconds: Number(error.seconds) }
  const trace = inspect(error) // unlike error.stack, this includes the causes
  const type = error instanceof Error && error.name === 'Error' ? error.constructor.name : (error as Error)?.name
  return {
    type: 'failed',
    error: error instanceof Error ? { type, message: String(error.message), trace } : { type: 'Error', message: trace },
    permanent: error instanceof Permanent,
    seconds: error instanceof RetryAfter ? Number(error.seconds) : undefined,
  }
}
