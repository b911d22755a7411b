import type { Sequelize, Transaction } from 'sequelize'
import type { Database, Row } from './database.js'
import { adapter } from './driver.js'
import { type Client, Guard } from './guard.js'
import { JetboxError } from './outcomes.js'
import { type ClientClass, fromClient, opaque } from './source.js'

interface ConnectionManager {
  lib: { Client: ClientClass }
  config: Settings & { pool: { max: number }; replication?: { write?: Settings } }
}

type Settings = Record<string, unknown> & { dialectOptions?: Record<string, unknown> }

const isolationLevel = 'READ COMMITTED' as Transaction.ISOLATION_LEVELS

/** The adapter for Sequelize 6. Handlers receive a transaction, which they pass to each query as `{ transaction: tx }`. */
export function sequelize(db: Sequelize): Database<Transaction, Transaction | Sequelize> {
  return adapter<Transaction, Transaction | Sequelize>({
    root: db,
    revokesTx: true,
    confirmsCommit: true,
    async query(executor, sql, bind) {
      if (!executor) throw new JetboxError('the transaction is missing: pass one, or the Sequelize instance')
      const transaction = 'commit' in executor ? executor : undefined
      const [rows] = await db.query(sql, { bind, transaction, useMaster: true, nest: false, plain: false })
      return rows as Row[]
    },
    transaction: work =>
      db.transaction({ isolationLevel }, tx => {
        const holder = tx as Transaction & { connection: Client }
        const real = holder.connection
        // The pool must get the real client back. Savepoints keep the guarded one.
        holder.connection = new Guard(real, () => Object.assign(holder, { connection: real })).client
        return work(tx)
      }),
    async describeSource() {
      const { lib, config } = db.connectionManager as unknown as ConnectionManager
      const size = config.pool.max
      if (db.hasHook('beforeConnect')) return opaque('beforeConnect', size)
      const { host, port, username, password, database, dialectOptions }: Settings = {
        ...config,
        ...config.replication?.write,
      }
      const { ssl, options, application_name, stream } = dialectOptions ?? {}
      const settings = { host, port, user: username, password, database, ssl, options, application_name, stream }
      return fromClient(lib.Client, settings, size)
    },
  })
}
