import { AsyncResource } from 'node:async_hooks'
import type { Sequelize, Transaction } from 'sequelize'
import type { Database, Row } from './database.js'
import { adapter } from './driver.js'
import { type Client, Guard } from './guard.js'
import { type ClientClass, fromClient, fromProvider } from './source.js'

interface ConnectionManager {
  lib: { Client: ClientClass }
  config: Settings & { pool: { max: number }; replication?: { write?: Settings } }
}

type Settings = Record<string, unknown> & { dialectOptions?: Record<string, unknown> }

/** What the application has passed to `Sequelize.useCLS`. */
interface Namespace {
  run(work: () => void): unknown
  set(key: 'transaction', value: Transaction | null): unknown
}

const isolationLevel = 'READ COMMITTED' as Transaction.ISOLATION_LEVELS

/**
 * Sequelize forgets its implicit transaction after a rollback, so a handler that is still running would write outside of
 * it. `work` therefore runs in its own context, which keeps referring to the transaction unless that commits.
 */
function keepImplicit<Result>(
  namespace: Namespace,
  tx: Transaction,
  guard: Guard,
  work: (tx: Transaction, guard: Guard) => Promise<Result>,
): Promise<Result> {
  return new Promise((resolve, reject) => {
    namespace.run(() => {
      namespace.set('transaction', tx)
      tx.afterCommit(AsyncResource.bind(() => void (guard.outcome === 'COMMIT' && namespace.set('transaction', null))))
      work(tx, guard).then(resolve, reject)
    })
  })
}

function clientOptions({ host, port, username, password, database, dialectOptions }: Settings): object {
  const { ssl, options, application_name, stream } = dialectOptions ?? {}
  return { host, port, user: username, password, database, ssl, options, application_name, stream }
}

/** The adapter for Sequelize 6. Handlers receive a transaction, which they pass to each query as `{ transaction: tx }`. */
export function sequelize(db: Sequelize): Database<Transaction, Transaction | Sequelize> {
  const transaction = <Result>(work: (tx: Transaction, guard: Guard) => Promise<Result>): Promise<Result> =>
    db.transaction({ isolationLevel }, tx => {
      const holder = tx as Transaction & { connection: Client }
      const real = holder.connection
      // The pool must get the real client back. Savepoints keep the guarded one.
      const guard = new Guard(real, () => Object.assign(holder, { connection: real }))
      holder.connection = guard.client
      const namespace = (db.constructor as { _cls?: Namespace })._cls
      return namespace ? keepImplicit(namespace, tx, guard, work) : work(tx, guard)
    })
  return adapter<Transaction, Transaction | Sequelize>({
    root: db,
    methods: ['afterCommit', 'authenticate'],
    revokesTx: true,
    confirmsCommit: true,
    async query(executor, sql, bind) {
      const transaction = 'commit' in executor ? executor : undefined
      const [rows] = await db.query(sql, { bind, transaction, useMaster: true, nest: false, plain: false })
      return rows as Row[]
    },
    transaction,
    guarded: (_, work) => transaction(work), // the guard is installed only after BEGIN
    async describeSource() {
      const { lib, config } = db.connectionManager as unknown as ConnectionManager
      const settings = (): Settings => ({
        ...config,
        dialectOptions: { ...config.dialectOptions },
        ...config.replication?.write,
      })
      if (!db.hasHook('beforeConnect')) return fromClient(lib.Client, clientOptions(settings()), config.pool.max)
      return fromProvider(lib.Client, config.pool.max, async () => {
        const changed = settings()
        await (db as Sequelize & { runHooks(name: string, config: Settings): Promise<void> }).runHooks(
          'beforeConnect',
          changed,
        )
        return clientOptions(changed)
      })
    },
  })
}
