import { spawn } from 'node:child_process'
import type { Readable } from 'node:stream'
import { setImmediate } from 'node:timers'
import type { Logger } from './logger.js'
import { JetboxError } from './outcomes.js'
import { resolve as resolveModule } from './resolve.cjs'

/** The name that the binary uses for itself when it suggests commands. */
export const command = { JETBOX_COMMAND: 'npx jetbox' }

/** Returns the path of the jetbox binary. */
export function binary(): string {
  if (process.env.JETBOX_BINARY) return process.env.JETBOX_BINARY
  const name = `@jetboxhq/${process.platform}-${process.arch}`
  try {
    return resolveModule(`${name}/jetbox${process.platform === 'win32' ? '.exe' : ''}`)
  } catch (cause) {
    const fix = 'run `npm install --include=optional` on this platform, or set JETBOX_BINARY to the path of the binary'
    throw new JetboxError(`the jetbox binary is missing, because ${name} is not installed: ${fix}`, { cause })
  }
}

/** Explains why the binary could not be started. */
export function cannotStart(cause: Error): JetboxError {
  const fix = 'reinstall the package, or set JETBOX_BINARY to the path of the binary'
  return new JetboxError(`cannot start the jetbox binary (${cause.message}): ${fix}`, { cause })
}

export interface Daemon {
  /** Resolves when the process has exited, and rejects if it has failed. */
  exited: Promise<void>
  send(line: string): void
  /** Like `send`, but writes all lines of this event loop iteration together. A crash may lose the line. */
  sendSoon(line: string): void
}

/** Starts the binary, and passes its log to logger and each line of its output to receive. */
export function start(args: string[], env: NodeJS.ProcessEnv, logger: Logger, receive: (line: string) => void): Daemon {
  const child = spawn(binary(), args, {
    env: { ...command, ...process.env, LOG_LEVEL: 'info', ...env, LOG_FORMAT: 'json' },
  })
  const fatal: string[] = []
  readLines(child.stdout, receive)
  readLines(child.stderr, line => {
    if (line.startsWith('jetbox: ') || (fatal.length > 0 && !line.startsWith('{'))) fatal.push(line)
    else log(logger, line)
  })
  child.stdin.on('error', () => {}) // a write fails only if the process has exited, which rejects `exited`
  const exited = new Promise<void>((resolve, reject) => {
    child.on('error', error => reject(cannotStart(error)))
    child.on('close', (code, signal) => {
      const reason = fatal.join('\n').replace('jetbox: ', '') || `the jetbox process exited with ${signal ?? code}`
      if (code === 0) resolve()
      else reject(new JetboxError(reason))
    })
  })
  let unsent = ''
  function flush(): void {
    if (unsent) child.stdin.write(unsent)
    unsent = ''
  }
  return {
    exited,
    send(line) {
      unsent += `${line}\n`
      flush()
    },
    sendSoon(line) {
      if (!unsent) setImmediate(flush)
      unsent += `${line}\n`
    },
  }
}

/** Unlike node:readline, this does not split at U+2028, and drops the unfinished line of a process that was killed. */
function readLines(stream: Readable, receive: (line: string) => void): void {
  let unfinished = ''
  stream.setEncoding('utf8').on('data', (chunk: string) => {
    const lines = chunk.split('\n')
    lines[0] = unfinished + lines[0]
    unfinished = lines.pop() ?? ''
    for (const line of lines) receive(line)
  })
}

function log(logger: Logger, line: string): void {
  let entry: Record<string, unknown>
  try {
    entry = JSON.parse(line)
  } catch {
    entry = { msg: line } // migrations print plain text
  }
  const { time: _, level, msg, ...fields } = entry
  const method = (['debug', 'warn', 'error'] as const).find(name => name === String(level).toLowerCase()) ?? 'info'
  const details = Object.entries(fields).map(([name, value]) => ` ${name}=${JSON.stringify(value)}`)
  logger[method](`jetbox: ${msg}${details.join('')}`)
}
