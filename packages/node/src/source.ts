// How an application that uses node-postgres, directly or through an ORM, connects to its database.
import { type Connection, cannotPassOn } from './connection.js'
import type { Database, Pool } from './database.js'

/** What jetbox knows about the application's connections. */
export interface Source {
  /** The largest number of connections. */
  size?: number | undefined
  pool?: Pool
  /** Returns the settings for the daemon, or throws if it cannot use them. */
  connection?(): Connection
  /** Runs a statement on a new connection, which works even if the pool is exhausted. */
  queryBesidePool?(sql: string, params: string[]): Promise<void>
}

export interface ClientOptions {
  connectionString?: string | undefined
  stream?: unknown
}

/** A node-postgres client, which has combined its options, its URL and the PG* variables. */
export interface ConfiguredClient {
  connectionParameters: ClientOptions & Record<string, unknown> & { ssl?: Connection['tls'] | boolean | string }
  on(event: 'error', listener: () => void): unknown
  connect(): Promise<unknown>
  query(sql: string, params: string[]): Promise<unknown>
  end(): Promise<void>
}

export type ClientClass = new (options: object) => ConfiguredClient

/** The parameters of a URL that node-postgres ignores, and that the daemon understands. */
const forTheDaemon =
  /^(pool_(max|min|health|ping)_\w+|\w+_cache_capacity|default_query_exec_mode|target_session_attrs|connect_timeout|channel_binding|require_auth)$/

export function fromClient(Client: ClientClass, options: ClientOptions, size: number | undefined): Source {
  return {
    size,
    connection() {
      if (options.stream) throw cannotPassOn('stream')
      const { host, port, user, password, database, ssl, ...other } = new Client(options).connectionParameters
      const url = new URLSearchParams(options.connectionString?.split('?')[1])
      return {
        parameters: {
          ...Object.fromEntries([...url].filter(([name]) => forTheDaemon.test(name))),
          ...{ host, port, user, password, dbname: database },
          options: other.options,
          application_name: other.application_name,
          sslnegotiation: other.sslnegotiation,
          sslmode: url.get('sslmode') === 'disable' ? 'disable' : 'prefer',
        },
        tls: !ssl ? undefined : typeof ssl === 'object' ? ssl : {},
        anyHostName:
          url.get('uselibpqcompat') === 'true' && ['require', 'verify-ca'].includes(url.get('sslmode') ?? ''),
      }
    },
    async queryBesidePool(sql, params) {
      const client = new Client(options)
      client.on('error', () => {}) // the query fails with the same error
      await client.connect()
      await client.query(sql, params).finally(() => client.end())
    },
  }
}

/** Describes a node-postgres pool, or a single client that is used in its place. */
export function fromPool(pool: (Pool & { Client?: ClientClass }) | ConfiguredClient): Source {
  if ('connectionParameters' in pool)
    return fromClient(pool.constructor as ClientClass, pool.connectionParameters, undefined)
  return { pool, size: pool.options.max, ...(pool.Client && fromClient(pool.Client, pool.options, pool.options.max)) }
}

/** Describes connections that depend on a setting that jetbox cannot read, such as a function. */
export function opaque(setting: string, size?: number): Source {
  return {
    size,
    connection() {
      throw cannotPassOn(setting)
    },
  }
}

export async function sourceOf<Tx>(database: Database<Tx, unknown>): Promise<Source> {
  return database.pool ? fromPool(database.pool) : (database.describeSource?.() ?? {})
}

const protectedPools = new WeakSet<Pool>()

/** Keeps node-postgres from ending the process when Postgres closes a connection. */
export function surviveDisconnects(pool: Pool, warn: (message: string) => void): void {
  if (protectedPools.has(pool)) return
  protectedPools.add(pool)
  const seen = new WeakSet<object>()
  pool.on('error', error => warn(`an idle connection to Postgres was closed: ${error.message}`))
  pool.on('acquire', client => {
    if (!seen.has(client)) client.on('error', () => {}) // the client's next query fails, which fails the job
    seen.add(client)
  })
}
