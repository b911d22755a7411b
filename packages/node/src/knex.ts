import type { Knex } from 'knex'
import type { Database } from './database.js'
import { adapter } from './driver.js'
import { guarded } from './guard.js'
import { fromClient, opaque } from './source.js'

/** The adapter for Knex. Handlers receive a Knex transaction. */
export function knex(db: Knex): Database<Knex.Transaction, Knex> {
  return adapter<Knex.Transaction, Knex>({
    root: db,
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
      if (!config.connection || typeof config.connection === 'function') return opaque('connection', pool?.max)
      return fromClient(driver.Client, connectionSettings, pool?.max)
    },
  })
}
