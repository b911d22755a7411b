// A driver describes a database library.
import type { Database, Row } from './database.js'
import { sqlState } from './errors.js'
import { JetboxError } from './outcomes.js'

export interface Driver<Tx extends Db, Db = Tx> extends Database<Tx, Db> {
  /** Runs statements outside of any transaction. */
  root?: Db
  /** Method names that identify the library's clients and transactions. Each of them has at least one. */
  methods?: string[]
  /**
   * Whether tx refuses statements after its transaction ends, which allows a rollback while a handler is running. Such a
   * driver also rejects instead of reporting a COMMIT that Postgres answers with ROLLBACK.
   */
  revokesTx?: boolean
  /** Like `transaction`, but sends `first` together with BEGIN, and lets work send statements together with COMMIT. */
  pipelined?<Result>(first: string, work: Work<Tx, Result>): Promise<Result>
  /** Like `transaction`, but also passes the client's guard to work, if it has one. The guard may have sent `first` with BEGIN. */
  guarded?<Result>(first: string, work: (tx: Tx, guard?: Guarded) => Promise<Result>): Promise<Result>
  /** Like `guarded`, for a transaction that another library opens. See `openedBy`. */
  adopt?<Result>(open: Open<Tx>, work: (tx: Tx, guard: Guarded) => Promise<Result>): Promise<Result>
  /** Names an implicit-transaction library that the application uses but that cannot see this driver's transactions. */
  bypassed?(): string | undefined
}

/** Runs work in a new transaction, and commits it unless work throws. */
export type Open<Tx> = <Result>(work: (tx: Tx) => Promise<Result>) => Promise<Result>

/** The parts of a guard (see guard.ts) that do not depend on node-postgres. */
export interface Guarded {
  firstRows: Row[] | undefined
  outcome: string | undefined
  client: { query(sql: string): Promise<unknown> }
  refuseCommit(): void
  keepLaterStatements(): void
}

/** Sends a transaction's last statements in one round trip. They cannot have parameters. */
export type Finish = (sql: string) => Promise<unknown>

export type Work<Tx, Result> = (tx: Tx, first: Row[], finish?: Finish, guard?: Guarded) => Promise<Result>

/** The SQLSTATEs for a statement outside of a transaction, and in a transaction that has failed. */
export const [noTransaction, failedTransaction] = ['25P01', '25P02']

/** Returns COMMIT or ROLLBACK if that is the last statement in sql. */
export const endingOf = (sql: string): string | undefined =>
  /(?:^|;)\s*(COMMIT|ROLLBACK)[\s;]*$/i.exec(sql)?.[1]?.toUpperCase()

export function endedError(): JetboxError {
  const fix = 'await everything that uses tx, and do not run COMMIT or ROLLBACK on it'
  return Object.assign(new JetboxError(`tx was used after its transaction had ended: ${fix}`), { code: noTransaction })
}

export const rolledBackError = (): JetboxError =>
  new JetboxError('the transaction was rolled back: await every nested transaction, and do not end tx yourself')

export function abortedError(): JetboxError {
  const fix = 'rethrow the error, or use a savepoint'
  return new JetboxError(`the code that uses tx caught a SQL error, which has aborted its transaction: ${fix}`)
}

/** Rethrows the error of a statement, with an explanation if the transaction had already ended or failed. */
export function explainEnding(error: unknown): never {
  const code = sqlState(error)
  throw code === failedTransaction ? abortedError() : code === noTransaction ? endedError() : error
}

/** A setting that is 'yes' only in a transaction that jetbox may commit. Any rollback that undoes a job's answer resets it. */
export const mayCommit = 'jetbox.may_commit'

export const probeSQL = `SELECT current_setting('${mayCommit}', true) AS ready`

/** Throws unless the result of `probeSQL` allows a commit. A driver without a guard checks this after it has revoked tx. */
export async function requireReady(probe: PromiseLike<unknown>): Promise<void> {
  const [row] = (await probe.then(undefined, explainEnding)) as Row[]
  if (row?.ready !== 'yes') throw rolledBackError()
}

export const sharedClient = 'concurrent transactions cannot share a single client: give your database library a pool'

/** Runs a statement on any connection of the application's pool. */
export function ask<Tx>(driver: Driver<Tx, unknown>, sql: string, params: string[] = []): Promise<Row[]> {
  const run = (db: unknown): Promise<Row[]> => driver.query(db, sql, params)
  return driver.root ? run(driver.root) : driver.transaction(run)
}
