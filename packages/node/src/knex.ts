import type { Knex } from 'knex'
import type { Database } from './database.js'
import { adapter } from './driver.js'
import { guarded } from './guard.js'
import { type ClientOptions, fromClient, fromProvider, opaque } from './source.js'

/** The adapter for Knex. Handlers receive a Knex transaction. */
export function knex(db: Knex): Database<Knex.Transaction, Knex> {
  return adapter<Knex.Transaction, Knex>({
    root: db,
    methods: ['raw'],
    revokesTx: true,
    confirmsCommit: true,
    query: async (executor, sql, params) => (await executor.raw(sql.replace(/\$\d+/g, '?'), params)).rows,
    async transaction(work) {
      const client = await db.client.acquireConnection()
      try {
        return await guarded(client, connection =>
          db.transaction(work, { connection, isolationLevel: 'read committed' }),
        )
      } finally {
        await db.client.releaseConnection(client)
      }
    },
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
