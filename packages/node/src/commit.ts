// Runs transactions, and determines whether they have committed. No other module makes that decision.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Row } from './database.js'
import { abortedError, ask, type Driver, endedError, type Guarded, type Work } from './driver.js'
import { CommitUnknown, JetboxError } from './outcomes.js'

/** A transaction's ID, and the session that runs it. */
export type Identity = { xid: string; session: string }

/**
 * Returns an expression that identifies a session. Process IDs alone repeat after a restart or a failover.
 * Postgres plans `concat` faster than `||`, which is a SQL function for operands other than text.
 */
export const sessionSQL = (pid: string): string => `concat(${pid}, '/', extract(epoch FROM pg_postmaster_start_time()))`

const statusSQL = `SELECT pg_xact_status($1::text::xid8) AS status,
  (EXISTS (SELECT FROM pg_stat_activity WHERE ${sessionSQL('pid')} = $2::text))::text AS connected`

/** Runs `first` and then work in a transaction. If work fails, its error is not replaced by that of the rollback. */
export async function transact<Tx, Result>(
  driver: Driver<Tx, unknown>,
  first: string,
  work: Work<Tx, Result>,
): Promise<Result> {
  if (driver.pipelined) return driver.pipelined(first, work)
  let outcome: { result: Result } | { error: unknown } | undefined
  async function run(tx: Tx, guard?: Guarded): Promise<void> {
    try {
      const rows = guard?.firstRows ?? (await driver.query(tx, first, []))
      outcome = { result: await work(tx, rows, guard && (sql => guard.client.query(sql)), guard) }
    } catch (error) {
      guard?.refuseCommit()
      outcome = { error }
      throw error
    }
  }
  try {
    await (driver.guarded?.(first, run) ?? driver.transaction(tx => run(tx)))
  } catch (error) {
    if (!outcome || 'result' in outcome) throw error
  }
  if (!outcome) throw endedError() // Knex resolves as soon as work calls tx.commit()
  if ('error' in outcome) throw outcome.error
  return outcome.result
}

/** The result of work whose transaction is ready to commit. A transaction that has written nothing has no identity. */
export interface Prepared<Result> {
  result: Result
  identity: Identity | undefined
}

/**
 * Like `transact`, but resolves only if the transaction has committed, and rejects with `CommitUnknown` if it may have.
 * An error that follows the commit, such as that of a commit hook, is passed to `warn`.
 */
export async function commit<Tx, Result>(
  driver: Driver<Tx, unknown>,
  first: string,
  work: Work<Tx, Prepared<Result>>,
  warn: (error: unknown) => void,
): Promise<Result> {
  const seen: { prepared?: Prepared<Result>; guard?: Guarded | undefined } = {}
  let prepared: Prepared<Result>
  try {
    prepared = await transact(driver, first, async (tx, rows, finish, guard) => {
      seen.guard = guard
      seen.prepared = await work(tx, rows, finish, guard)
      return seen.prepared
    })
  } catch (error) {
    if (!seen.prepared) throw error
    if (seen.guard?.outcome !== 'COMMIT') await requireCommitted(driver, seen.prepared.identity, error)
    warn(error)
    return seen.prepared.result
  }
  if (!driver.revokesTx && prepared.identity) await requireNotAborted(driver, prepared.identity)
  return prepared.result
}

/** Called when the library has failed with `error` during a commit. Throws unless the transaction has committed anyway. */
async function requireCommitted<Tx>(
  driver: Driver<Tx, unknown>,
  identity: Identity | undefined,
  error: unknown,
): Promise<void> {
  if (!identity) throw error
  const [asked] = await Promise.allSettled([statusOf(driver, identity)])
  if (asked.status === 'rejected') throw new CommitUnknown(error)
  if (asked.value.status === 'aborted') throw error
  if (!provesCommit(asked.value)) throw new CommitUnknown(error)
}

/** If tx is not revoked, a statement that nobody awaits can fail just before COMMIT. Most libraries then report a success. */
async function requireNotAborted<Tx>(driver: Driver<Tx, unknown>, identity: Identity): Promise<void> {
  // This has no deadline, because it follows every transaction, and the pool may only be busy.
  const { status } = await pollStatus(driver, identity).catch(error => Promise.reject(new CommitUnknown(error)))
  if (status === 'aborted') throw abortedError()
  if (status !== 'committed') throw new CommitUnknown()
}

/** Reports whether Postgres can prove that a transaction has committed. */
export async function hasCommitted<Tx>(driver: Driver<Tx, unknown>, identity: Identity): Promise<boolean> {
  return provesCommit(await statusOf(driver, identity))
}

/**
 * After a crash or a failover, Postgres gives the IDs of lost transactions to new ones. An ID therefore proves a commit only
 * while its session is still connected. The status 'aborted' is always reliable, because a commit that survives keeps its ID.
 */
const provesCommit = ({ status, connected }: Row): boolean => status === 'committed' && connected === 'true'

const statusSeconds = 5

/** Asks Postgres how a transaction has ended. It has a deadline, because after a lost connection the pool may never answer. */
async function statusOf<Tx>(driver: Driver<Tx, unknown>, identity: Identity): Promise<Row> {
  const finished = new AbortController()
  const timeout = sleep(statusSeconds * 1000, undefined, { signal: finished.signal }).then(() => {
    throw new JetboxError(`Postgres did not respond within ${statusSeconds} seconds`)
  })
  return Promise.race([pollStatus(driver, identity), timeout]).finally(() => finished.abort())
}

/** This retries, because the pool may still hold broken connections. */
async function pollStatus<Tx>(driver: Driver<Tx, unknown>, { xid, session }: Identity): Promise<Row> {
  for (let delay = 10; ; delay *= 2) {
    const last = delay > 2000
    try {
      const [row = {}] = await ask(driver, statusSQL, [xid, session])
      if (last || row.status !== 'in progress' || row.connected !== 'true') return row
    } catch (cause) {
      if (last) throw new JetboxError(`cannot get the status of transaction ${xid}`, { cause })
    }
    await sleep(delay)
  }
}
