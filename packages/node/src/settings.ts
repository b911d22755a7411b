// The options of `new Jetbox()`.
import type { Config } from './config.js'
import type { Database } from './database.js'
import type { Logger, NestLogger } from './logger.js'
import type { JobContext, Rule } from './types.js'

interface CommonOptions<Tx extends Db, Db> {
  /** An adapter, for example from jetbox/pg or jetbox/prisma. */
  db: Database<Tx, Db>
  /** The daemon's connection to Postgres. By default, it connects as the pool does. */
  url?: string
  /** Concurrent jobs in this process, in total or by queue. By default, the queues share the pool's size minus two. */
  concurrency?: number | Record<string, number>
  /** Rules that several kinds of job share. The group `order` has all jobs whose names start with `order.`. */
  groups?: Record<string, Rule>
  /** One limit across all workers, for all jobs that have no rule of their own and no group. It enables priorities. */
  limit?: Rule['limit']
  /** The address of the dashboard, health checks and metrics, such as '127.0.0.1:8080'. The default is a free port. */
  dashboard?: string
  /** Called with the error of each failed attempt. */
  onError?(error: unknown, job: JobContext): unknown
  /** Further settings, in the format of jetbox.yaml. */
  config?: Config
  /** Further environment variables for the daemon. */
  env?: Record<string, string>
}

export interface JetboxOptions<Tx extends Db, Db> extends CommonOptions<Tx, Db> {
  /** Receives the daemon's log. The default is `console`. */
  logger?: Logger
}

/** Like `JetboxOptions`, but also accepts the logger of NestJS. */
export interface ConstructorOptions<Tx extends Db, Db> extends CommonOptions<Tx, Db> {
  /** Receives the daemon's log. The default is `console`. */
  logger?: Logger | NestLogger
}
