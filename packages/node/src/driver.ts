// A driver describes a library. `adapter` adds the guarantees of `db.transaction` to it, and transaction.ts those of a job.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Database, Row } from './database.js'
import { describe, sqlState, warn } from './errors.js'
import { JetboxError } from './outcomes.js'
import { isLoaded } from './resolve.cjs'

export interface Driver<Tx extends Db, Db = Tx> extends Database<Tx, Db> {
  /** Runs statements outside of any transaction. */
  root?: Db
  /** Method names that identify the library's clients and transactions. Each of them has at least one. */
  methods?: string[]
  /** Whether tx refuses statements after its transaction ends, which allows a rollback while a handler is running. */
  revokesTx?: boolean
  /** Whether `transaction` rejects if Postgres answers COMMIT with ROLLBACK. */
  confirmsCommit?: boolean
  /** Like `transaction`, but sends `first` together with BEGIN, and lets work send statements together with COMMIT. */
  pipelined?<Result>(first: string, work: Work<Tx, Result>): Promise<Result>
  /** Like `transaction`, but also passes the client's guard to work. The guard may have sent `first` with BEGIN. */
  guarded?<Result>(first: string, work: (tx: Tx, guard: Shortcut) => Promise<Result>): Promise<Result>
  /** Like `transaction`, with the same guarantees, for a transaction that another library opens. See `openedBy`. */
  adopt?<Result>(open: Open<Tx>, work: (tx: Tx) => Promise<Result>): Promise<Result>
  /** Names an implicit-transaction library that the application uses but that cannot see this driver's transactions. */
  bypassed?(): string | undefined
}

/** Runs work in a new transaction, and commits it unless work throws. */
export type Open<Tx> = <Result>(work: (tx: Tx) => Promise<Result>) => Promise<Result>

/** The parts of a guard (see guard.ts) that save round trips. */
export interface Shortcut {
  firstRows: Row[] | undefined
  client: { query(sql: string): Promise<unknown> }
}

/** Sends a transaction's last statements in one round trip. They cannot have parameters. */
export type Finish = (sql: string) => Promise<unknown>

export type Work<Tx, Result> = (tx: Tx, first: Row[], finish?: Finish) => Promise<Result>

/** The SQLSTATEs for a statement outside of a transaction, and in a transaction that has failed. */
export const [noTransaction, failedTransaction] = ['25P01', '25P02']

export function endedError(): JetboxError {
  const fix = 'await everything that uses tx, and do not run COMMIT or ROLLBACK on it'
  return Object.assign(new JetboxError(`tx was used after its transaction had ended: ${fix}`), { code: noTransaction })
}

export function abortedError(): JetboxError {
  const fix = 'rethrow the error, or use a savepoint'
  return new JetboxError(`the code that uses tx caught a SQL error, which has aborted its transaction: ${fix}`)
}

export const sharedClient = 'concurrent transactions cannot share a single client: give your database library a pool'

/** Runs `first` and then work in a transaction. If work fails, its error is not replaced by that of the rollback. */
export async function transact<Tx, Result>(
  driver: Driver<Tx, unknown>,
  first: string,
  work: Work<Tx, Result>,
): Promise<Result> {
  if (driver.pipelined) return driver.pipelined(first, work)
  let outcome: { result: Result } | { error: unknown } | undefined
  async function run(tx: Tx, guard?: Shortcut): Promise<void> {
    try {
      const rows = guard?.firstRows ?? (await driver.query(tx, first, []))
      outcome = { result: await work(tx, rows, guard && (sql => guard.client.query(sql))) }
    } catch (error) {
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

/** Runs a statement on any connection of the application's pool. */
export function ask<Tx>(driver: Driver<Tx, unknown>, sql: string, params: string[] = []): Promise<Row[]> {
  const run = (db: unknown): Promise<Row[]> => driver.query(db, sql, params)
  return driver.root ? run(driver.root) : driver.transaction(run)
}

/** Asks Postgres how a transaction has ended. It retries, because the pool may still hold broken connections. */
export async function statusOf<Tx>(driver: Driver<Tx, unknown>, xid: string): Promise<string | null | undefined> {
  for (let delay = 10; ; delay *= 2) {
    try {
      return (await ask(driver, 'SELECT pg_xact_status($1::text::xid8) AS status', [xid]))[0]?.status
    } catch (cause) {
      if (delay > 2000) throw new JetboxError(`cannot tell whether transaction ${xid} has committed`, { cause })
      await sleep(delay)
    }
  }
}

/** A statement that nobody awaits can fail just before COMMIT, and most libraries then report a success. */
export async function confirmCommit<Tx>(driver: Driver<Tx, unknown>, xid: string): Promise<void> {
  if (!driver.confirmsCommit && (await statusOf(driver, xid)) === 'aborted') throw abortedError()
}

/**
 * Reports whether a transaction has committed even though its library has thrown an error, as it does if a commit hook
 * fails or the reply to COMMIT is lost. If Postgres cannot tell, the result is false, so that the error stands.
 */
export async function hasCommitted<Tx>(driver: Driver<Tx, unknown>, xid: string): Promise<boolean> {
  for (let delay = 10; ; delay *= 2) {
    const status = await statusOf(driver, xid).catch(() => 'unknown')
    if (status !== 'in progress' || delay > 2000) return status === 'committed'
    await sleep(delay)
  }
}

// Unlike a query, SET takes no snapshot, so that the application can still choose an isolation level.
const markSQL = `SET LOCAL jetbox.in_transaction = 'yes'`
const checkSQL = `SELECT current_setting('jetbox.in_transaction', true) AS marked, pg_current_xact_id_if_assigned()::text AS xid`

export const loadedImplicitLibrary = (): string | undefined => ['@nestjs-cls/transactional'].find(isLoaded)

const driverKey = Symbol.for('jetbox.driver')

/** Returns an adapter whose `transaction` resolves if Postgres has committed, and otherwise rejects. */
export function adapter<Tx extends Db, Db>(given: Driver<Tx, Db>): Database<Tx, Db> {
  const driver = { bypassed: loadedImplicitLibrary, ...given }

  async function transaction<Result>(work: (tx: Tx) => Promise<Result>): Promise<Result> {
    const done: { result?: Result; xid?: string | null } = {}
    try {
      await transact(driver, markSQL, async tx => {
        done.result = await work(tx)
        const [row] = await driver.query(tx, checkSQL, []).catch(error => {
          const code = sqlState(error)
          throw code === failedTransaction ? abortedError() : code === noTransaction ? endedError() : error
        })
        if (row?.marked !== 'yes') throw endedError()
        done.xid = row.xid
      })
    } catch (error) {
      if (!done.xid || !(await hasCommitted(driver, done.xid))) throw error
      warn(`a transaction has committed, but your database library then failed: ${describe(error).message}`)
      return done.result as Result
    }
    if (done.xid && !driver.confirmsCommit) {
      // The library has reported a commit, which stands unless Postgres contradicts it.
      const status = await statusOf(driver, done.xid).catch(error => warn(describe(error).message))
      if (status === 'aborted') throw abortedError()
    }
    return done.result as Result
  }

  async function query(db: Db, sql: string, params: (string | null)[]): Promise<Row[]> {
    if (driver.methods && !driver.methods.some(name => typeof Object(db)[name] === 'function')) {
      const fix = "check that the first argument is a transaction or client from the adapter's database library"
      throw new JetboxError(`jetbox has received something that cannot run its statement: ${fix}`)
    }
    return driver.query(db, sql, params)
  }

  const { pool, describeSource } = driver
  // The driver is attached to the method, so that the worker does not bypass a `transaction` that the user has wrapped.
  return { pool, query, describeSource, transaction: Object.assign(transaction, { [driverKey]: driver }) }
}

/** Returns the driver of one of our adapters. A user's adapter is a driver without the optional capabilities. */
export function driverOf<Tx>(database: Database<Tx, unknown>): Driver<Tx, unknown> {
  return (
    Reflect.get(database.transaction, driverKey) ?? {
      query: (db, sql, params) => database.query(db, sql, params),
      transaction: work => database.transaction(work),
    }
  )
}
