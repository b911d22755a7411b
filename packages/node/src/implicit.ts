// Support for libraries that pass a transaction implicitly, such as those with a @Transactional decorator.

import { adapter, driverOf } from './adapter.js'
import type { Database } from './database.js'
import type { Guarded, Open } from './driver.js'

/**
 * Returns an adapter whose transactions are opened by `open`, so that the code that a handler calls can join them.
 * `open` must begin a new transaction, call work with it, and commit unless work throws.
 */
export function openedBy<Tx extends Db, Db>(db: Database<Tx, Db>, open: Open<Tx>): Database<Tx, Db> {
  const { root, adopt } = driverOf(db)
  function transaction<Result>(work: (tx: Tx, guard?: Guarded) => Promise<Result>): Promise<Result> {
    async function isolated(tx: Tx, guard?: Guarded): Promise<Result> {
      await db.query(tx, 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED', [])
      return work(tx, guard)
    }
    return adopt ? adopt(open, isolated) : open(tx => isolated(tx))
  }
  return adapter<Tx, Db>({
    pool: db.pool,
    describeSource: db.describeSource?.bind(db),
    query: (executor, sql, params) => db.query(executor, sql, params),
    root: root as Db | undefined,
    revokesTx: Boolean(adopt),
    bypassed: undefined,
    transaction,
    guarded: (_, work) => transaction(work),
  })
}
