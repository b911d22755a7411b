// Starts the daemon with the application's settings.
import { configure, divide, withOptionNames } from './config.js'
import { withConnectionString } from './connection.js'
import { start } from './daemon.js'
import { driverOf } from './driver.js'
import type { JetboxOptions } from './jetbox.js'
import type { Definition } from './job.js'
import type { Middleware } from './middleware.js'
import { JetboxError } from './outcomes.js'
import { type Source, sourceOf, surviveDisconnects } from './source.js'
import { inspect } from './startup.js'
import { Worker } from './worker.js'

export async function migrate<Tx>(options: JetboxOptions<Tx, unknown>): Promise<void> {
  const { db, logger = console } = options
  await withEnvironment(
    options,
    await sourceOf(db),
    env => start(['migrate', 'up'], env, logger, line => logger.info(line)).exited,
  )
}

/** Runs a worker until a signal or the caller aborts `stopping`. */
export async function work<Tx>(
  options: JetboxOptions<Tx, unknown>,
  jobs: Map<string, Definition<Tx>>,
  middleware: Middleware<Tx>[],
  stopping: AbortController,
): Promise<void> {
  const { db, groups = {}, logger = console, onError = () => {} } = options
  const removeListeners = stopOnSignals(() => stopping.abort())
  try {
    const [driver, source, definitions] = [driverOf(db), await sourceOf(db), [...jobs.values()]]
    if (source.pool) surviveDisconnects(source.pool, message => logger.warn(`jetbox: ${message}`))
    const selection = (options.env?.JETBOX_QUEUES ?? process.env.JETBOX_QUEUES)?.match(/[^\s,]+/g) ?? []
    const calls = divide(definitions, options.concurrency, source.size ?? 10, selection)
    const config = configure(definitions, groups, calls, options.config)
    const queues = new Set(definitions.map(job => job.options.queue ?? 'default'))
    const slots = [...queues].reduce((sum, queue) => sum + (calls[queue] ?? 0), 0)

    await withEnvironment(options, source, async env => {
      const database = await inspect(driver, slots > 1 && definitions.some(job => job.transactional), logger)
      if (stopping.signal.aborted) return
      const greeting = { config, database, variables: Object.keys(env).filter(name => env[name] !== undefined) }
      const worker = new Worker({ jobs, driver, source, middleware, greeting, env, logger, onError })
      stopping.signal.addEventListener('abort', () => worker.stop())
      await worker.exited.catch((error: Error) => {
        const message = withOptionNames(error.message, options.config)
        throw message === error.message ? error : new JetboxError(message)
      })
    })
  } finally {
    removeListeners()
  }
}

/** npm and other launchers forward the SIGINT that the terminal has already sent, so one Ctrl-C can arrive twice. */
const sameKeystroke = 250

function stopOnSignals(stop: () => void): () => void {
  let firstInterrupt: number | undefined
  const interrupt = (): void => {
    firstInterrupt ??= performance.now()
    if (performance.now() - firstInterrupt > sameKeystroke) process.exit(130)
    stop()
  }
  process.on('SIGINT', interrupt).on('SIGTERM', stop)
  return () => process.off('SIGINT', interrupt).off('SIGTERM', stop)
}

/** Calls `use` with the variables that the daemon needs in addition to those of this process. */
function withEnvironment<Tx>(
  { url, dashboard, env, logger = console }: JetboxOptions<Tx, unknown>,
  source: Source,
  use: (env: NodeJS.ProcessEnv) => Promise<void>,
): Promise<void> {
  const connect = (text: string | undefined): Promise<void> =>
    use({ DATABASE_URL: text, DATABASE_URL_FILE: undefined, HTTP_ADDR: dashboard, ...env })
  if (url || env?.DATABASE_URL || env?.DATABASE_URL_FILE) return connect(url)
  if (source.connection) return withConnectionString(source.connection(), connect)
  const known = source.pool?.options.connectionString
  if (known) return connect(known)
  if (!process.env.DATABASE_URL) {
    throw new JetboxError('jetbox needs the URL of the database: pass url to new Jetbox(), or set DATABASE_URL')
  }
  logger.warn(
    'jetbox: using DATABASE_URL, because the adapter has no pool whose address and TLS settings jetbox can read: give it the pool, or pass url to new Jetbox()',
  )
  return connect(process.env.DATABASE_URL)
}
