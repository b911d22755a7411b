import { CompiledQuery, type Kysely, type Transaction } from 'kysely'
import type { Database, Pool, Row } from './database.js'

/** The adapter for Kysely. Pass the dialect's pool too, because Kysely does not expose it. */
export function kysely<Schema>(db: Kysely<Schema>, pool?: Pool): Database<Transaction<Schema>, Kysely<Schema>> {
  return {
    pool,
    query: async (executor, sql, params) => (await executor.executeQuery<Row>(CompiledQuery.raw(sql, params))).rows,
    transaction: work => db.transaction().setIsolationLevel('read committed').execute(work),
  }
}
