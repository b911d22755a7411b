import type { ClientBase, Pool, PoolClient } from 'pg'
import type { Database } from './database.js'
import { adapter, type Work } from './driver.js'
import { borrowed } from './guard.js'

/** The adapter for node-postgres. Handlers receive a client that is in a transaction. */
export function postgres(pool: Pool): Database<PoolClient, ClientBase | Pool> {
  const pipelined = <Result>(first: string, work: Work<PoolClient, Result>): Promise<Result> =>
    borrowed(pool, async client => {
      const tx = client as unknown as PoolClient
      const [, opening] = [await tx.query(`BEGIN ISOLATION LEVEL READ COMMITTED; ${first}`)].flat()
      let committed = false
      const result = await work(tx, opening?.rows ?? [], async sql => {
        await tx.query(`${sql}; COMMIT`)
        committed = true
      })
      if (!committed) await tx.query('COMMIT')
      return result
    })
  return adapter<PoolClient, ClientBase | Pool>({
    pool,
    root: pool,
    methods: ['query'],
    revokesTx: true,
    confirmsCommit: true,
    query: async (db, sql, params) => (await db.query(sql, params)).rows,
    transaction: work => pipelined('', work),
    pipelined,
  })
}
