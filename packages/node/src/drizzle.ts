import { type SQL, sql } from 'drizzle-orm'
import type { Database, Pool, Row } from './database.js'

/** A Drizzle database or transaction. */
export interface Executor {
  execute(query: SQL): PromiseLike<unknown>
}

interface Drizzle<Tx> extends Executor {
  $client?: object
  transaction<Result>(work: (tx: Tx) => Promise<Result>, config: { isolationLevel: 'read committed' }): Promise<Result>
}

/** The adapter for Drizzle. Handlers receive a Drizzle transaction. */
export function drizzle<Tx extends Executor>(db: Drizzle<Tx>): Database<Tx, Executor> {
  return {
    pool: db.$client && 'idleCount' in db.$client ? (db.$client as unknown as Pool) : undefined,
    async query(executor, text, params) {
      const parts = text.split(/\$\d+/).map((part, i) => (i ? sql`${params[i - 1]}${sql.raw(part)}` : sql.raw(part)))
      const result = (await executor.execute(sql.join(parts))) as Row[] | { rows: Row[] }
      return Array.isArray(result) ? result : result.rows // the shape depends on the driver
    },
    transaction: work => db.transaction(work, { isolationLevel: 'read committed' }),
  }
}
