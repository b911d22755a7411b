import { call as callHandler, checkCursor, type Outcome } from './call.js'
import type { Config } from './config.js'
import { type Daemon, start } from './daemon.js'
import type { Driver } from './driver.js'
import { describe } from './errors.js'
import { fromJSON, mayLoseDigits } from './json.js'
import type { Logger } from './logger.js'
import type { Middleware } from './middleware.js'
import { JetboxError, Permanent, RetryAfter, Snooze } from './outcomes.js'
import type { Source } from './source.js'
import { toDate } from './status.js'
import { AlreadyEnded, JobTransaction } from './transaction.js'
import type { Definition, JobContext } from './types.js'

/** The lines that the daemon writes, as described in packages/PROTOCOL.md. */
type Line = { type: 'ready'; url: string } | { type: 'cancel'; call: number; reason: string } | JobLine

interface JobLine {
  type: 'job'
  call: number
  handler: string
  id: string
  key?: string
  headers: Record<string, string>
  expires_at?: string
  priority?: number
  payload?: unknown
  payload_base64?: string
  attempt: number
  enqueued_at?: string
  cursor?: string
  idempotency_key: string
}

export interface Setup<Tx> {
  jobs: Map<string, Definition<Tx>>
  driver: Driver<Tx, unknown>
  source: Source
  middleware: Middleware<Tx>[]
  /** The fields of the protocol's first line. */
  greeting: { config: Config; database: string | undefined; variables: string[] }
  env: NodeJS.ProcessEnv
  logger: Logger
  onError(error: unknown, job: JobContext): unknown
}

/** One run of the daemon, and the handlers that it has started. */
export class Worker<Tx> {
  readonly exited: Promise<void>
  private readonly daemon: Daemon
  private readonly running = new Map<number, AbortController>()

  constructor(private readonly setup: Setup<Tx>) {
    this.daemon = start(['up', '--stdio'], setup.env, setup.logger, line => this.receive(line))
    this.send({ protocol: 1, ...setup.greeting })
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

  private receive(text: string): void {
    const line: Line = JSON.parse(text)
    if (line.type === 'job') {
      void this.run(line, text)
    } else if (line.type === 'cancel') {
      const [message, name] = line.reason === 'timeout' ? ['timed out', 'TimeoutError'] : ['was stopped', 'AbortError']
      this.running.get(line.call)?.abort(new DOMException(`the job ${message}`, name))
    } else if (line.type === 'ready') {
      this.setup.logger.info(`jetbox: the dashboard is at ${line.url}`)
    }
  }

  private async run(line: JobLine, text: string): Promise<void> {
    const { call, id, handler: subject } = line
    const { jobs, driver, source, middleware, logger } = this.setup
    const job = jobs.get(subject)
    const controller = new AbortController()
    const { signal } = controller
    const context = this.context(line, job?.name ?? subject, signal)
    const warn = (problem: string, error: unknown): void =>
      logger.warn(`jetbox: job ${id}: ${problem}: ${describe(error).message}`)
    let started = false
    const handler = async (tx?: Tx): Promise<Outcome> => {
      started = true
      this.send({ type: 'started', call })
      if (!job) throw new JetboxError(`the handler for ${subject} in config needs sql, http or exec`)
      return callHandler(job, payloadOf(line, text), job.transactional ? { ...context, tx } : context, middleware)
    }
    this.running.set(call, controller)
    try {
      const transaction =
        job?.transactional && new JobTransaction<Tx>({ driver, source, id, subject, signal, handler, warn })
      const { declined, json } = await (transaction ? transaction.run() : handler())
      const reply = `{"type":"${declined ? 'declined' : 'done'}","call":${call},"result":${json}}`
      // A transactional job has committed its answer, so it does not run again if its reply is lost.
      if (transaction) this.daemon.sendSoon(reply)
      else this.daemon.send(reply)
    } catch (error) {
      if (started) {
        this.send({ call, ...failure(error) })
        if (!(error instanceof Snooze || error instanceof AlreadyEnded)) await this.report(error, context)
      } else {
        // The daemon lowers the concurrency. The delay is short, because it also pauses the slots that have a connection.
        this.send({ type: 'deferred', call, error: describe(error), seconds: 0.1 })
      }
    } finally {
      this.running.delete(call)
    }
  }

  private context(line: JobLine, name: string, signal: AbortSignal): JobContext {
    const { call } = line
    return {
      id: line.id,
      name,
      key: line.key,
      headers: line.headers,
      attempt: line.attempt,
      enqueuedAt: toDate(line.enqueued_at),
      expiresAt: toDate(line.expires_at),
      priority: line.priority ?? 0,
      idempotencyKey: line.idempotency_key,
      signal,
      cursor: line.cursor,
      progress: (percent, note = '') =>
        this.send({ type: 'progress', call, percent: Number(percent), note: String(note) }),
      saveCursor: cursor => this.send({ type: 'cursor', call, cursor: checkCursor(cursor) }),
    }
  }

  private async report(error: unknown, context: JobContext): Promise<void> {
    try {
      await this.setup.onError(error, context)
    } catch (hookError) {
      const { trace, message } = describe(hookError)
      this.setup.logger.error(`jetbox: onError has thrown ${trace ?? message}`)
    }
  }
}

/** This runs as part of the attempt, so a payload that cannot be parsed exactly fails only its own job. */
function payloadOf(line: JobLine, text: string): unknown {
  if (line.payload_base64 !== undefined) return Buffer.from(line.payload_base64, 'base64')
  return mayLoseDigits(text) ? fromJSON(text).payload : line.payload
}

function failure(error: unknown): object {
  if (error instanceof Snooze) return { type: 'snooze', seconds: Number(error.seconds) }
  return {
    type: 'failed',
    error: describe(error),
    permanent: error instanceof Permanent,
    seconds: error instanceof RetryAfter ? Number(error.seconds) : undefined,
  }
}
