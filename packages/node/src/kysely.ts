import { CompiledQuery, type Kysely, type Transaction } from 'kysely'
import { adapter } from './adapter.js'
import type { Database, Row } from './database.js'
import { endedError, probeSQL, requireReady } from './driver.js'
import type { Pool } from './source.js'

/** The adapter for Kysely. Pass the dialect's pool too, because Kysely does not expose it. */
export function kysely<Schema>(db: Kysely<Schema>, pool?: Pool): Database<Transaction<Schema>, Kysely<Schema>> {
  const ended = new WeakSet<Kysely<Schema>>()

  async function query(executor: Kysely<Schema>, sql: string, params: (string | null)[]): Promise<Row[]> {
    if (ended.has(executor)) throw endedError()
    // A plugin could rename the columns, or parse the JSON in them.
    return (await executor.withoutPlugins().executeQuery<Row>(CompiledQuery.raw(sql, params))).rows
  }

  /** Older versions of Kysely run statements after the end of their transaction. */
  async function guarded<Result>(
    real: Transaction<Schema>,
    work: (tx: Transaction<Schema>) => Promise<Result>,
  ): Promise<Result> {
    const tx: Transaction<Schema> = real.withPlugin({
      transformQuery({ node }) {
        if (ended.has(tx)) throw endedError()
        return node
      },
      transformResult: async ({ result }) => result,
    })
    try {
      const result = await work(tx).finally(() => ended.add(tx))
      await requireReady(query(real, probeSQL, []))
      return result
    } catch (error) {
      await Promise.allSettled([query(real, 'SELECT 1', [])]) // the rollback must not overtake the queued statements
      throw error
    }
  }

  return adapter<Transaction<Schema>, Kysely<Schema>>({
    pool,
    root: db,
    methods: ['withoutPlugins'],
    revokesTx: true,
    query,
    transaction: work =>
      db
        .transaction()
        .setIsolationLevel('read committed')
        .execute(tx => guarded(tx, work)),
  })
}
