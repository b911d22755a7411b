// Translates the application's connection settings to a connection string with the same meaning for the daemon.
import { existsSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import tls from 'node:tls'
import { describe } from './errors.js'
import { JetboxError } from './outcomes.js'

export interface Connection {
  /** Settings under the names that libpq uses. */
  parameters: Record<string, unknown>
  /** The options for node:tls, if the application requires TLS. */
  tls: Record<string, unknown> | undefined
  /** Whether the driver itself has set `checkServerIdentity`, to implement sslmode=verify-ca. */
  anyHostName?: boolean
  /** Whether the credentials come from a function, and may change. */
  expires?: boolean
  /** A setting of the library that the daemon has no equivalent for. */
  unsupported?: string | undefined
}

/** The variables that tell the daemon how to connect. */
export type Address = { DATABASE_URL: string | undefined } | { DATABASE_URL_FILE: string }

const refreshInterval = 15_000
const passwordSeconds = 10

/** Returns the current settings. If the function that supplies them is slow, this calls it again and uses the first result. */
async function insist(
  current: () => Promise<Connection>,
  warn: (message: string) => void,
  signal?: AbortSignal,
): Promise<Connection> {
  for (const calls = [current()]; ; calls.push(current())) {
    let timer: NodeJS.Timeout | undefined
    const timeout = new Promise<undefined>(resolve => {
      timer = setTimeout(resolve, passwordSeconds * 1000, undefined)
      if (signal) timer.unref()
    })
    const connection = await Promise.race([timeout, ...calls]).finally(() => clearTimeout(timer))
    if (connection) return connection
    signal?.throwIfAborted()
    warn(
      `cannot get a new database password, because the password function has not returned within ${passwordSeconds} seconds: calling it again`,
    )
  }
}

/** Calls `use` with the daemon's connection variables. Secret files stay in a private directory while `use` runs. */
export async function withAddress(
  current: () => Promise<Connection>,
  env: NodeJS.ProcessEnv,
  warn: (message: string) => void,
  use: (address: Address) => Promise<void>,
): Promise<void> {
  const connection = await insist(current, warn)
  const setting = unsupportedSetting(connection)
  if (setting) return use({ DATABASE_URL: fallback(setting, connection, env, warn) })

  const files = new PrivateFiles()
  const finished = new AbortController()
  async function refresh(): Promise<void> {
    const { signal } = finished
    while (await sleep(refreshInterval, true, { signal, ref: false }).catch(() => false)) {
      try {
        const latest = await insist(current, warn, signal)
        if (!signal.aborted) files.store('url', connectionString(latest, files))
      } catch (error) {
        if (signal.aborted) return
        warn(`cannot get a new database password, so the previous one stays in use: ${describe(error).message}`)
      }
    }
  }
  process.on('exit', files.remove)
  try {
    const text = connectionString(connection, files)
    if (!connection.expires) return await use({ DATABASE_URL: text })
    void refresh()
    await use({ DATABASE_URL_FILE: files.store('url', text) }) // the daemon rereads it for each new connection
  } finally {
    finished.abort()
    process.off('exit', files.remove)
    files.remove()
  }
}

/** A temporary directory that only this user can read. It is created with its first file. */
class PrivateFiles {
  private directory: string | undefined

  /** Replaces a file atomically, and returns its path. */
  store(name: string, content: string): string {
    try {
      this.directory ??= mkdtempSync(join(tmpdir(), 'jetbox-tls-'))
      const path = join(this.directory, name)
      writeFileSync(`${path}.new`, content, { mode: 0o600 })
      renameSync(`${path}.new`, path)
      return path
    } catch (cause) {
      const fix = 'set TMPDIR to a writable directory, or pass url to new Jetbox()'
      throw new JetboxError(`cannot store the connection settings for the jetbox process: ${fix}`, { cause })
    }
  }

  readonly remove = (): void => void (this.directory && rmSync(this.directory, { recursive: true, force: true }))
}

function unsupportedSetting(connection: Connection): string | undefined {
  const { ca, cert, key, passphrase: _, rejectUnauthorized: __, ...others } = connection.tls ?? {}
  const harmless: Record<string, unknown> = {
    require: true, // common with Sequelize, and ignored by Node
    minVersion: others.minVersion !== 'TLSv1.3',
    servername: others.servername === connection.parameters.host,
    checkServerIdentity: connection.anyHostName,
  }
  const isPEM = (pem: unknown): boolean => [pem].flat().every(part => typeof part === 'string' || Buffer.isBuffer(part))
  const option =
    Object.keys(others).find(name => others[name] !== undefined && !harmless[name]) ??
    Object.entries({ ca, cert, key }).find(([, pem]) => pem && !isPEM(pem))?.[0]
  const computed = Object.entries(connection.parameters).find(([, value]) => typeof value === 'function')?.[0]
  return connection.unsupported ?? computed ?? (option && `ssl.${option}`)
}

/** The modes that require TLS, from the weakest to the strictest. */
const sslModes = ['require', 'verify-ca', 'verify-full']

function sslMode({ tls, anyHostName }: Connection): string | undefined {
  if (!tls) return undefined
  const verifies = (tls.rejectUnauthorized ?? process.env.NODE_TLS_REJECT_UNAUTHORIZED !== '0') !== false
  return !verifies ? 'require' : anyHostName ? 'verify-ca' : 'verify-full'
}

/** Returns DATABASE_URL in place of the pool's settings, unless its TLS mode is weaker than the pool's. */
function fallback(
  setting: string,
  connection: Connection,
  env: NodeJS.ProcessEnv,
  warn: (message: string) => void,
): string {
  const problem = `the jetbox process cannot inherit the setting "${setting}" from your pool`
  const { DATABASE_URL: url, PGSSLMODE } = env
  const needed = sslMode(connection)
  const given = [...(url ?? '').matchAll(/(?:^|[?&\s])sslmode\s*=\s*'?([\w-]*)/g)].at(-1)?.[1] ?? PGSSLMODE
  if (!url || sslModes.indexOf(given ?? '') < sslModes.indexOf(needed ?? '')) {
    const alternative = `set DATABASE_URL${needed ? ` to a URL with sslmode=${needed}` : ''}`
    throw new JetboxError(
      `${problem}: pass url to new Jetbox(), with a connection string that is equally secure, or ${alternative}`,
    )
  }
  warn(`using DATABASE_URL, because ${problem}: pass url to new Jetbox() to choose its connection yourself`)
  return url
}

function connectionString(connection: Connection, files: PrivateFiles): string {
  return Object.entries({ ...connection.parameters, ...tlsParameters(connection, files) })
    .filter(([, value]) => value !== undefined && value !== null)
    .map(([name, value]) => `${name}='${String(value).replace(/['\\]/g, '\\$&')}'`)
    .join(' ')
}

function tlsParameters(connection: Connection, files: PrivateFiles): Record<string, unknown> {
  if (!connection.tls) return {}
  const { ca, cert, key, passphrase } = connection.tls
  // An empty value overrides a PG* variable that the application's driver ignores.
  const store = (name: string, pem: unknown): string => (pem ? files.store(name, [pem].flat().join('\n')) : '')
  const sslmode = sslMode(connection)
  return {
    sslmode,
    sslrootcert: store('ca', sslmode !== 'require' && (ca || trustedByNode())),
    sslcert: store('cert', cert),
    sslkey: store('key', key),
    sslpassword: passphrase,
  }
}

/** Node has its own list of certificate authorities, and a slim container image has no system list. */
function trustedByNode(): readonly string[] {
  const { getCACertificates } = tls as { getCACertificates?(): string[] } // since Node 22.15
  if (getCACertificates) return getCACertificates()
  const extra = process.env.NODE_EXTRA_CA_CERTS
  return extra && existsSync(extra) ? [...tls.rootCertificates, readFileSync(extra, 'utf8')] : tls.rootCertificates
}
