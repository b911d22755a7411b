import type { ClientBase, Pool, PoolClient } from 'pg'
import type { Database } from './database.js'

const quote = (text: string): string => `E'${text.replace(/['\\]/g, '$&$&')}'`

/** The adapter for node-postgres. Handlers receive a client that is in a transaction. */
export function postgres(pool: Pool): Database<PoolClient, ClientBase | Pool> {
  const committed = new WeakSet<PoolClient>()
  return {
    pool,
    query: async (db, sql, params) => (await db.query(sql, params)).rows,
    hasEnded: client => client.getTransactionStatus?.() === 'I', // older versions of pg lack this method
    async commitWith(client, sql, params) {
      await client.query(`${sql.replace(/\$(\d+)/g, (_, n) => quote(params[n - 1] ?? ''))}; COMMIT`)
      committed.add(client)
    },
    async transaction(work) {
      const client = await pool.connect()
      let broken = false
      try {
        await client.query('BEGIN ISOLATION LEVEL READ COMMITTED')
        const result = await work(client)
        if (!committed.has(client)) await client.query('COMMIT')
        return result
      } catch (error) {
        await client.query('ROLLBACK').catch(() => {
          broken = true
        })
        throw error
      } finally {
        committed.delete(client)
        client.release(broken)
      }
    },
  }
}
