// How an application that uses node-postgres, directly or through an ORM, connects to its database.
import type { Connection } from './connection.js'

/** The parts of a node-postgres pool that the worker uses. */
export interface Pool {
  options: { connectionString?: string | undefined; max?: number | undefined }
  on(event: 'error', listener: (error: Error) => void): unknown
  on(event: 'acquire', listener: (client: { on(event: 'error', listener: () => void): unknown }) => void): unknown
}

/** What jetbox knows about the application's connections. */
export interface Source {
  /** The largest number of connections. */
  size?: number | undefined
  pool?: Pool
  /** Returns the current settings for the daemon. */
  connection?(): Promise<Connection>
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

export function fromClient(
  Client: ClientClass,
  options: ClientOptions,
  size: number | undefined,
): Required<Omit<Source, 'pool' | 'size'>> & Source {
  return {
    size,
    async connection() {
      const { connectionParameters } = new Client(options)
      const { host, port, user, password, database, ssl, ...other } = connectionParameters
      const url = new URLSearchParams(options.connectionString?.split('?')[1])
      const expires = typeof password === 'function'
      return {
        expires,
        unsupported: options.stream ? 'stream' : undefined,
        parameters: {
          ...Object.fromEntries([...url].filter(([name]) => forTheDaemon.test(name))),
          ...{
            host,
            port,
            user,
            password: expires ? await password(connectionParameters) : password,
            dbname: database,
          },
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

/** Describes a library that asks a function for the options of its connections. */
export function fromProvider(
  Client: ClientClass,
  size: number | undefined,
  provide: () => Promise<ClientOptions>,
): Source {
  const current = async () => fromClient(Client, await provide(), size)
  return {
    size,
    connection: async () => ({ ...(await (await current()).connection()), expires: true }),
    queryBesidePool: async (sql, params) => (await current()).queryBesidePool(sql, params),
  }
}

/** Describes a node-postgres pool, or a single client that is used in its place. */
export function fromPool(pool: (Pool & { Client?: ClientClass }) | ConfiguredClient): Source {
  if ('connectionParameters' in pool)
    return fromClient(pool.constructor as ClientClass, pool.connectionParameters, undefined)
  return { pool, size: pool.options.max, ...(pool.Client && fromClient(pool.Client, pool.options, pool.options.max)) }
}

/** Describes connections that depend on a setting that jetbox cannot read. */
export function opaque(setting: string, size?: number, tls?: Connection['tls']): Source {
  return { size, connection: async () => ({ parameters: {}, tls, unsupported: setting }) }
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
