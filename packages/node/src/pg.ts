import type { ClientBase, Pool, PoolClient } from 'pg'
import { adapter } from './adapter.js'
import type { Database } from './database.js'
import type { Work } from './driver.js'
import { borrowed } from './guard.js'

/** The adapter for node-postgres. Handlers receive a client that is in a transaction. */
export function postgres(pool: Pool): Database<PoolClient, ClientBase | Pool> {
  const pipelined = <Result>(first: string, work: Work<PoolClient, Result>): Promise<Result> =>
    borrowed(pool, async (client, guard) => {
      const tx = client as unknown as PoolClient
      const [, opening] = [await tx.query(`BEGIN ISOLATION LEVEL READ COMMITTED; ${first}`)].flat()
      let committed = false
      async function finish(sql: string): Promise<void> {
        await tx.query(`${sql}; COMMIT`)
        committed = true
      }
      const result = await work(tx, opening?.rows ?? [], finish, guard)
      if (!committed) await tx.query('COMMIT')
      return result
    })
  return adapter<PoolClient, ClientBase | Pool>({
    pool,
    root: pool,
    methods: ['query'],
    revokesTx: true,
    query: async (db, sql, params) => (await db.query(sql, params)).rows,
    transaction: work => pipelined('', work),
    pipelined,
  })
}
