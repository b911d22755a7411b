import type { Database, Row } from './database.js'
import { adapter, endedError } from './driver.js'
import { fromPool, opaque, type Pool } from './source.js'

/** A Prisma client, or the client of an interactive transaction. */
export interface Executor {
  $queryRawUnsafe(query: string, ...values: unknown[]): PromiseLike<unknown>
}

interface Prisma<Tx> extends Executor {
  $transaction<Result>(work: (tx: Tx) => Promise<Result>, options?: typeof settings): Promise<Result>
}

/** Where Prisma keeps its driver adapter. */
interface Internals {
  _engineConfig?: { adapter?: { adapterName: string; connect(): Promise<{ underlyingDriver(): Pool }> } }
}

// Prisma would wait two seconds for a connection, and roll back after five. A job has a timeout of its own.
const longestTimer = 2 ** 31 - 1
const settings = { isolationLevel: 'ReadCommitted', maxWait: longestTimer, timeout: longestTimer } as const

interface Operation {
  args: unknown
  query(args: unknown): PromiseLike<unknown>
}

/**
 * An operation such as a nested write has many statements, and Prisma keeps sending them after a rollback. So the
 * transaction ends only once its running operations have finished, and accepts no new ones in the meantime.
 */
function transaction<Tx, Result>(client: Prisma<Tx>, work: (tx: Tx) => Promise<Result>): Promise<Result> {
  const running = new Set<Promise<unknown>>()
  let ended = false
  async function $allOperations({ args, query }: Operation): Promise<unknown> {
    if (ended) throw endedError()
    const operation = Promise.resolve(query(args))
    running.add(operation)
    return operation.finally(() => running.delete(operation))
  }
  async function drain(): Promise<void> {
    ended = true
    await Promise.allSettled(running)
  }
  const extensible = client as Prisma<Tx> & { $extends(extension: object): Prisma<Tx> }
  return extensible.$extends({ query: { $allOperations } }).$transaction(tx => work(tx).finally(drain), settings)
}

/** The adapter for Prisma. Handlers receive the client of an interactive transaction. */
export function prisma<Tx extends Executor>(client: Prisma<Tx>): Database<Tx, Executor> {
  return adapter<Tx, Executor>({
    root: client,
    methods: ['$queryRawUnsafe'],
    revokesTx: true,
    query: async (executor, sql, params) => (await executor.$queryRawUnsafe(sql, ...params)) as Row[],
    transaction: work => transaction(client, work),
    async describeSource() {
      const factory = (client as Internals)._engineConfig?.adapter
      if (factory?.adapterName !== '@prisma/adapter-pg') {
        // With this parameter Prisma verifies the server, whatever sslmode says.
        return opaque('datasource', undefined, process.env.DATABASE_URL?.includes('sslaccept=strict') ? {} : undefined)
      }
      return fromPool((await factory.connect()).underlyingDriver()) // this opens no connection
    },
  })
}
