import type { ClientBase, Pool, PoolClient } from 'pg'
import type { Database } from './database.js'

/** The adapter for node-postgres. Handlers receive a client that is in a transaction. */
export function postgres(pool: Pool): Database<PoolClient, ClientBase | Pool> {
  return {
    pool,
    query: async (db, sql, params) => (await db.query(sql, params)).rows,
    async transaction(work) {
      const client = await pool.connect()
      let broken = false
      try {
        await client.query('BEGIN ISOLATION LEVEL READ COMMITTED')
        const result = await work(client)
        await client.query('COMMIT')
        return result
      } catch (error) {
        await client.query('ROLLBACK').catch(() => {
          broken = true
        })
        throw error
      } finally {
        client.release(broken)
      }
    },
  }
}
