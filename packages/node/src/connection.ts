// Translates the application's connection settings to a connection string with the same meaning for the daemon.
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import tls from 'node:tls'
import { JetboxError } from './outcomes.js'

export interface Connection {
  /** Settings under the names that libpq uses. */
  parameters: Record<string, unknown>
  /** The options for node:tls, if the application requires TLS. */
  tls: Record<string, unknown> | undefined
  /** Whether the driver itself has set `checkServerIdentity`, to implement sslmode=verify-ca. */
  anyHostName?: boolean
}

export function cannotPassOn(setting: string): JetboxError {
  const fix = 'pass url to new Jetbox(), with a connection string that is equally secure'
  return new JetboxError(`the jetbox process cannot inherit the setting "${setting}" from your pool: ${fix}`)
}

/** Calls `use` with a connection string. Certificates and keys are in a private directory until it has finished. */
export async function withConnectionString(
  connection: Connection,
  use: (text: string) => Promise<void>,
): Promise<void> {
  let directory: string | undefined
  const remove = (): void => void (directory && rmSync(directory, { recursive: true, force: true }))
  const store = (name: string, pem: unknown): string => {
    if (!pem) return '' // this overrides a PG* variable that the application's driver ignores
    const parts = [pem].flat()
    if (!parts.every(part => typeof part === 'string' || Buffer.isBuffer(part))) throw cannotPassOn(`ssl.${name}`)
    try {
      directory ??= mkdtempSync(join(tmpdir(), 'jetbox-tls-'))
      writeFileSync(join(directory, name), parts.join('\n'), { mode: 0o600 })
      return join(directory, name)
    } catch (cause) {
      const fix = 'set TMPDIR to a writable directory, or pass url to new Jetbox()'
      throw new JetboxError(`cannot store the TLS settings for the jetbox process: ${fix}`, { cause })
    }
  }
  process.on('exit', remove)
  try {
    const parameters = Object.entries({ ...connection.parameters, ...tlsParameters(connection, store) })
    await use(
      parameters
        .flatMap(([name, value]) => (value === undefined || value === null ? [] : [format(name, value)]))
        .join(' '),
    )
  } finally {
    process.off('exit', remove)
    remove()
  }
}

function format(name: string, value: unknown): string {
  if (typeof value === 'function') throw cannotPassOn(name)
  return `${name}='${String(value).replace(/['\\]/g, '\\$&')}'`
}

function tlsParameters(connection: Connection, store: (name: string, pem: unknown) => string): Record<string, unknown> {
  if (!connection.tls) return {}
  const { ca, cert, key, passphrase, rejectUnauthorized, ...others } = connection.tls
  const harmless: Record<string, unknown> = {
    require: true, // common with Sequelize, and ignored by Node
    minVersion: others.minVersion !== 'TLSv1.3',
    servername: others.servername === connection.parameters.host,
    checkServerIdentity: connection.anyHostName,
  }
  const unknown = Object.keys(others).find(name => others[name] !== undefined && !harmless[name])
  if (unknown) throw cannotPassOn(`ssl.${unknown}`)
  const verifies = (rejectUnauthorized ?? process.env.NODE_TLS_REJECT_UNAUTHORIZED !== '0') !== false
  return {
    sslmode: !verifies ? 'require' : connection.anyHostName ? 'verify-ca' : 'verify-full',
    sslrootcert: store('ca', verifies && (ca || trustedByNode())),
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
