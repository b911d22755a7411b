// The transaction of a transactional job, in which its changes and its answer are committed together.
import { setTimeout as sleep } from 'node:timers/promises'
import { activityOf } from './activity.js'
import type { Outcome } from './call.js'
import { commit, hasCommitted, type Identity, type Prepared, sessionSQL } from './commit.js'
import { query } from './database.js'
import {
  abortedError,
  ask,
  type Driver,
  type Finish,
  failedTransaction,
  type Guarded,
  mayCommit,
  noTransaction,
} from './driver.js'
import { causes, sqlState } from './errors.js'
import { JetboxError, Permanent, Snooze } from './outcomes.js'
import type { Source } from './source.js'

/** The job has already ended, for example because it was cancelled, so the daemon ignores the reply. */
export class AlreadyEnded extends Error {}

/** A retry could repeat the changes that were committed without the job's answer. */
class LeftTransaction extends Permanent {
  constructor(cause?: unknown) {
    super(
      'the handler ran COMMIT or ROLLBACK on tx, or the driver replaced its connection: use a savepoint instead, ' +
        'and check which changes were committed before you redrive the job',
      { cause },
    )
  }
}

/** The state of a transaction before the handler was called. */
export type Start = Identity & { role: string }

export const startSQL = `SELECT pg_current_xact_id()::text AS xid, current_setting('role') AS role,
  ${sessionSQL('pg_backend_pid()')} AS session`
// This is a statement of its own, because the handler's role may not be allowed to use the schema jetbox.
const roleSQL = `SELECT set_config('role', $1::text, true) AS role`
const checkSQL = 'SELECT jetbox.check_transaction($1::text::xid8)::text AS intact'
const answerSQL = (declined: boolean): string =>
  `SELECT jetbox.finish_job($1::text::uuid, $2::text, ${declined ? 'jetbox.declined' : ''}($3::text::json))::text AS finished,
  set_config('${mayCommit}', 'yes', true) AS ready
  WHERE jetbox.check_transaction($4::text::xid8)`
/**
 * Like roleSQL and answerSQL, for a job without a result. Postgres plans this for each job, so it avoids needless
 * queries and casts. It does not set `mayCommit`, which only drivers without `Finish` read.
 */
const finishSQL = (declined: boolean): string =>
  `SET LOCAL role = $1; SELECT jetbox.finish_job($2, $3, ${declined ? 'jetbox.declined' : ''}('null'::json))
  WHERE jetbox.check_transaction($4)`
const [alreadyEnded, otherTransaction, lockNotAvailable] = ['JB002', 'JB006', '55P03']

const inline = (sql: string, params: string[]): string =>
  sql.replace(/\$(\d)/g, (_, n) => `E'${params[n - 1]?.replace(/['\\]/g, '$&$&')}'`)

/** Like startSQL, but also sets the ID of the running job, so that jetbox.cancel does not cancel that job. */
export const startJobSQL = (id: string): string =>
  `${startSQL}, ${inline(`set_config('jetbox.message', $1, true) AS job`, [id])}`

/** Throws the reason why one of jetbox's statements has failed after the handler. */
function explain(error: unknown): never {
  const code = sqlState(error)
  if (code === alreadyEnded) throw new AlreadyEnded('the job has already ended')
  if (code === failedTransaction) throw abortedError()
  if (code === noTransaction || code === otherTransaction) throw new LeftTransaction()
  if (code === lockNotAvailable) throw new Snooze(1) // an open transaction is cancelling the job, and may need its locks
  throw error instanceof JetboxError ? error : (causes(error).at(-1) ?? error) // an ORM's own error may quote the result
}

/** Takes tx back from a handler: restores the role, and checks that the transaction is intact. */
export async function resume<Tx>(driver: Pick<Driver<Tx>, 'query'>, tx: Tx, { xid, role }: Start): Promise<void> {
  await driver.query(tx, roleSQL, [role]).catch(explain)
  await query(driver, tx, checkSQL, [xid]).catch(explain)
}

interface Setup<Tx> {
  driver: Driver<Tx, unknown>
  source: Source
  id: string
  subject: string
  signal: AbortSignal
  handler(tx: Tx): Promise<Outcome>
  warn(problem: string, error: unknown): void
}

/** One attempt of a transactional job. */
export class JobTransaction<Tx> {
  private start: Start | undefined
  private guard: Guarded | undefined
  private handling: Promise<Outcome> | undefined
  /** Whether a COMMIT by the handler has been ruled out. */
  private intact = false
  private ended = false

  constructor(private readonly setup: Setup<Tx>) {}

  /** Settles once the transaction has ended and the handler has returned, because until then the job must keep its key. */
  async run(): Promise<Outcome> {
    const { driver, signal, warn } = this.setup
    try {
      return await new Promise<Outcome>((resolve, reject) => {
        signal.addEventListener('abort', () => (this.start ? void this.interrupt(this.start) : reject(signal.reason)))
        commit(
          driver,
          startJobSQL(this.setup.id),
          (tx, [row], finish, guard) => this.work(tx, row as Start, finish, guard),
          error => warn('the job has committed, but your database library then failed', error),
        ).then(resolve, reject)
      }).finally(() => {
        this.ended = true
      })
    } catch (error) {
      // If the answer has committed after all, the daemon finds it in the inbox and ignores this failure.
      const left = !(error instanceof LeftTransaction) && (await this.handlerHasCommitted())
      await Promise.allSettled([this.handling])
      throw left ? new LeftTransaction(error) : error
    }
  }

  private async work(tx: Tx, start: Start, finish?: Finish, guard?: Guarded): Promise<Prepared<Outcome>> {
    const { driver, signal, id, subject } = this.setup
    signal.throwIfAborted()
    this.start = start
    this.guard = guard
    const outcome = await this.handle(tx, start)
    guard?.keepLaterStatements()
    // A result may contain sensitive data, so it must not be inlined in the SQL text.
    if (finish && outcome.json === 'null') {
      const script = inline(finishSQL(outcome.declined), [start.role, id, subject, start.xid])
      await query({ query: () => finish(script).then(() => []) }, tx, script).catch(error => {
        if (driver.pipelined) this.intact = sqlState(error) !== failedTransaction // the COMMIT may have been jetbox's own
        explain(error)
      })
    } else {
      await driver.query(tx, roleSQL, [start.role]).catch(explain)
      const params = [id, subject, outcome.json, start.xid]
      await query<unknown>(driver, tx, answerSQL(outcome.declined), params).catch(explain)
    }
    this.intact = true
    return { result: outcome, identity: start }
  }

  private async handle(tx: Tx, start: Start): Promise<Outcome> {
    const { driver, signal, handler } = this.setup
    const activity = activityOf(this.guard ?? tx)
    try {
      const outcome = await new Promise<Outcome>((resolve, reject) => {
        if (driver.revokesTx) signal.addEventListener('abort', () => reject(signal.reason))
        this.handling = handler(tx)
        this.handling.then(resolve, reject)
      })
      await activity?.requireFinished()
      signal.throwIfAborted()
      return outcome
    } catch (error) {
      activity?.abortCursors()
      // The handler may still be running, so it keeps its role.
      const [check] = await Promise.allSettled([driver.query(tx, startSQL, [])])
      const left =
        check.status === 'fulfilled' ? check.value[0]?.xid !== start.xid : sqlState(check.reason) === noTransaction
      throw left ? new LeftTransaction(error) : error
    }
  }

  private async handlerHasCommitted(): Promise<boolean> {
    if (!this.start || this.intact) return false
    if (this.guard?.outcome === 'COMMIT') return true
    try {
      return await hasCommitted(this.setup.driver, this.start)
    } catch (error) {
      this.setup.warn('the job has lost its connection, and counts as rolled back', error)
      return false
    }
  }

  /** A rollback has to wait for a running statement, so this cancels the statement, and eventually ends its session. */
  private async interrupt({ xid, session }: Start): Promise<void> {
    const { driver, source, warn } = this.setup
    for (let round = 1; driver.revokesTx; round++) {
      await sleep(500 * round, undefined, { ref: false })
      if (this.ended) return
      // The session's default role may lack the privilege that its login role has.
      const sql = `SELECT set_config('role', 'none', true), pg_${round < 3 ? 'cancel' : 'terminate'}_backend(pid)::text
        FROM pg_stat_activity WHERE backend_xid = $1::text::xid8::xid AND ${sessionSQL('pid')} = $2::text`
      const params = [xid, session]
      const sent = source.queryBesidePool ? source.queryBesidePool(sql, params) : ask(driver, sql, params)
      await sent.catch(error =>
        warn('cannot interrupt the statement of a job that has timed out or was cancelled', error),
      )
    }
  }
}
