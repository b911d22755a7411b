// Most libraries send their statements to a node-postgres client, which runs them even after the transaction has ended
// and the pool has given the client to another caller. The adapters therefore give the library a guarded client.
import type { Row } from './database.js'
import { abortedError, endedError, sharedClient } from './driver.js'
import { JetboxError } from './outcomes.js'

/** The parts of a node-postgres client that the guard uses. */
export interface Client {
  query(...args: unknown[]): Promise<{ command?: string; rows?: Row[] }>
  on(event: 'error', listener: () => void): unknown
  off(event: 'error', listener: () => void): unknown
  end(): Promise<void>
  getTransactionStatus?(): string | null // older versions of pg lack this method
}

export type ClientOrPool = { connect(): Promise<unknown> }

const ending = /(?:^|;)\s*(COMMIT|ROLLBACK)[\s;]*$/i

/** Passes statements to a client until its transaction ends. */
export class Guard {
  /** The client to use in place of the real one. */
  readonly client: Client
  /** How the transaction has ended, once Postgres has confirmed it. */
  outcome: string | undefined
  state: 'new' | 'open' | 'ended' = 'new'
  /** A statement to append to the library's next statement, provided that statement is BEGIN. */
  first = ''
  /** The result of `first`, if it has been sent. */
  firstRows: Row[] | undefined

  constructor(
    readonly real: Client,
    private readonly onEnd?: () => void,
  ) {
    const query = this.query.bind(this)
    const release = (): never => {
      throw new JetboxError('tx was released, which only jetbox may do: remove the call of tx.release()')
    }
    this.client = new Proxy(real, {
      get: (target, name) => (name === 'query' ? query : name === 'release' ? release : Reflect.get(target, name)),
    })
  }

  private query(...args: unknown[]): unknown {
    const statement = args[0] as string | { text?: string; submit?: unknown }
    const { text = '', submit } = typeof statement === 'string' ? { text: statement } : statement
    const command = ending.exec(text)?.[1]?.toUpperCase()
    const idle = this.real.getTransactionStatus?.() === 'I'
    if (this.state === 'new' && !idle) this.state = 'open'
    const refused = this.state === 'ended' || (this.state === 'open' && idle && command !== 'ROLLBACK')
    const first = /^BEGIN /i.test(text) && this.first
    this.first = ''
    if (!refused && !command && !first) return this.real.query(...args)
    if (submit) throw endedError() // a cursor or a stream has no promise to reject
    if (command) this.onEnd?.()
    const callback = typeof args.at(-1) === 'function' && (args.pop() as (error: unknown, result?: unknown) => void)
    const result = refused ? Promise.reject(endedError()) : first ? this.begin(text, first) : this.end(command, args)
    return callback ? void result.then(value => callback(null, value), callback) : result
  }

  private async begin(text: string, first: string): Promise<unknown> {
    const [begun, result] = [await this.real.query(`${text}; ${first}`)].flat()
    this.firstRows = result?.rows
    return begun
  }

  private async end(command: string | undefined, args: unknown[]): Promise<unknown> {
    this.state = 'ended'
    const result = await this.real.query(...args)
    this.outcome = [result].flat().at(-1)?.command
    if (this.outcome !== command) throw abortedError() // Postgres answers the COMMIT of a failed transaction with ROLLBACK
    return result
  }
}

const busy = new WeakSet<Client>()

/** Calls `transaction` with a guarded client, and resolves only if it has committed. It leaves no transaction open. */
export async function guarded<Result>(
  client: Client,
  transaction: (client: Client, guard: Guard) => Promise<Result>,
): Promise<Result> {
  if (busy.has(client)) throw new JetboxError(sharedClient)
  const guard = new Guard(client)
  const survive = (): void => {} // without a listener, a lost connection ends the process; the next statement reports it
  busy.add(client)
  client.on('error', survive)
  try {
    const result = await transaction(guard.client, guard)
    if (guard.outcome === 'COMMIT') return result
    throw new JetboxError('the transaction was rolled back: await every nested transaction, and do not end tx yourself')
  } finally {
    guard.state = 'ended'
    try {
      if (!guard.outcome) await client.query('ROLLBACK')
      client.off('error', survive)
    } catch {
      await client.end() // this also rolls back, and the pool discards the client
    }
    busy.delete(client)
  }
}

export const isClient = (source: object): source is Client => 'connectionParameters' in source

/** Like `guarded`, with a client that is borrowed from a pool. */
export async function borrowed<Result>(
  source: ClientOrPool,
  transaction: (client: Client, guard: Guard) => Promise<Result>,
): Promise<Result> {
  if (isClient(source)) return guarded(source, transaction)
  const client = (await source.connect()) as Client & { release(): void }
  return guarded(client, transaction).finally(() => client.release())
}
