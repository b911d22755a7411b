import type { Knex } from 'knex'
import { adapter } from './adapter.js'
import type { Database } from './database.js'
import { type Guard, guarded } from './guard.js'
import { type ClientOptions, fromClient, fromProvider, opaque } from './source.js'

/** The adapter for Knex. Handlers receive a Knex transaction. */
export function knex(db: Knex): Database<Knex.Transaction, Knex> {
  async function transaction<Result>(
    first: string,
    work: (tx: Knex.Transaction, guard: Guard) => Promise<Result>,
  ): Promise<Result> {
    const client = await db.client.acquireConnection()
    try {
      return await guarded(client, (connection, guard) => {
        guard.first = first
        return db.transaction(tx => work(tx, guard), { connection, isolationLevel: 'read committed' })
      })
    } finally {
      await db.client.releaseConnection(client)
    }
  }

  return adapter<Knex.Transaction, Knex>({
    root: db,
    methods: ['raw'],
    revokesTx: true,
    query: async (executor, sql, params) => (await executor.raw(sql.replace(/\$\d+/g, '?'), params)).rows,
    transaction: work => transaction('', work),
    guarded: transaction,
    async describeSource() {
      const { config, connectionSettings, driver, pool } = db.client
      if (!config.connection) return opaque('connection', pool?.max)
      if (typeof config.connection !== 'function') return fromClient(driver.Client, connectionSettings, pool?.max)
      let settings: (ClientOptions & { expirationChecker?(): boolean }) | undefined
      return fromProvider(driver.Client, pool?.max, async () => {
        if (!settings || settings.expirationChecker?.()) settings = await config.connection()
        return settings as ClientOptions
      })
    },
  })
}
