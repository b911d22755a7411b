import { JetboxError } from './outcomes.js'

/** A row of one of jetbox's queries, which cast every column to text. */
export type Row = Record<string, string | null>

/** The parts of a node-postgres pool that the worker uses. */
export interface Pool {
  options: { connectionString?: string | undefined; max?: number | undefined }
  on(event: 'error', listener: (error: Error) => void): unknown
  on(event: 'acquire', listener: (client: { on(event: 'error', listener: () => void): unknown }) => void): unknown
}

/** An adapter for a driver or ORM. Handlers receive a `Tx`, and jobs can be enqueued with any `Db`. */
export interface Database<Tx extends Db, Db = Tx> {
  /** The source of the default URL and concurrency. */
  pool?: Pool | undefined
  /** Runs a statement in which the placeholders $1, $2, … occur once each, in that order. */
  query(db: Db, sql: string, params: (string | null)[]): Promise<Row[]>
  /** Runs work in a READ COMMITTED transaction, which is committed unless work throws. */
  transaction<Result>(work: (tx: Tx) => Promise<Result>): Promise<Result>
  /** Runs a transaction's last statement and commits in one round trip. The parameters may appear in Postgres's log. */
  commitWith?(tx: Tx, sql: string, params: string[]): Promise<void>
  /** Reports whether work has ended the transaction with a COMMIT or ROLLBACK of its own. */
  hasEnded?(tx: Tx): boolean
}

/** Returns the SQLSTATE of an error from Postgres, which an ORM may have wrapped. */
export function sqlState(error: unknown): string | undefined {
  if (!(error instanceof Error)) return undefined
  return sqlState(error.cause) ?? ('code' in error && typeof error.code === 'string' ? error.code : undefined)
}

const missingSchema = ['3F000', '42883']

/** Runs one of jetbox's statements, and explains the error if the schema is missing. */
export async function query<Db>(
  database: Pick<Database<Db>, 'query'>,
  db: Db,
  sql: string,
  params: (string | null)[] = [],
): Promise<Row[]> {
  try {
    return await database.query(db, sql, params)
  } catch (cause) {
    if (!missingSchema.includes(sqlState(cause) ?? '')) throw cause
    const fix = 'run `npx jetbox migrate up` with DATABASE_URL set, or call `await jobs.migrate()`'
    throw new JetboxError(`the jetbox schema is missing from this database, or is out of date: ${fix}`, { cause })
  }
}

/** Keeps node-postgres from ending the process when Postgres closes a connection. */
export function surviveDisconnects(pool: Pool, warn: (message: string) => void): void {
  const seen = new WeakSet<object>()
  pool.on('error', error => warn(`an idle connection to Postgres was closed: ${error.message}`))
  pool.on('acquire', client => {
    if (!seen.has(client)) client.on('error', () => {}) // the client's next query fails, which fails the job
    seen.add(client)
  })
}
