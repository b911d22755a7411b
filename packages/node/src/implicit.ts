// Support for libraries that pass a transaction implicitly, such as those with a @Transactional decorator.
import type { Database } from './database.js'
import { adapter, driverOf, type Open } from './driver.js'

/**
 * Returns an adapter whose transactions are opened by `open`, so that the code that a handler calls can join them.
 * `open` must begin a new transaction, call work with it, and commit unless work throws.
 */
export function openedBy<Tx extends Db, Db>(db: Database<Tx, Db>, open: Open<Tx>): Database<Tx, Db> {
  const { root, adopt } = driverOf(db)
  const begin: Open<Tx> = adopt ? work => adopt(open, work) : open
  return adapter<Tx, Db>({
    pool: db.pool,
    describeSource: db.describeSource?.bind(db),
    query: (executor, sql, params) => db.query(executor, sql, params),
    root: root as Db | undefined,
    revokesTx: Boolean(adopt),
    confirmsCommit: Boolean(adopt),
    bypassed: undefined,
    transaction: work =>
      begin(async tx => {
        await db.query(tx, 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED', [])
        return work(tx)
      }),
  })
}
