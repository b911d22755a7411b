// The worker for integration/packages_transactions_test.go, which describes the steps. Its argument is an adapter.
import { existsSync } from 'node:fs'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'
import { Jetbox } from 'jetbox'
import { open } from './adapters.js'

const { db, execute: explicitly, implicitly } = await open(process.argv[2], 6)
const execute = (tx: unknown, sql: string): PromiseLike<unknown> => implicitly?.(sql) ?? explicitly(tx, sql)
const jobs = new Jetbox({ db, url: process.env.DIRECT_URL, config: JSON.parse(process.env.CONFIG ?? '{}') })

type Script = { attempts: string[][] }

const succeeds = (tx: unknown, sql: string): PromiseLike<boolean> =>
  execute(tx, sql).then(
    () => true,
    () => false,
  )

async function repeat(tx: unknown, sql: string): Promise<void> {
  while (await succeeds(tx, sql));
}

let kept: unknown

async function interpret({ attempts }: Script, { tx, attempt }: { tx: unknown; attempt: number }): Promise<unknown> {
  for (const step of attempts[attempt - 1] ?? []) {
    const [verb, ...words] = step.split(' ')
    const sql = words.join(' ')
    if (verb === 'throw') throw new Error('nothing is left')
    if (verb === 'huge') return 'x'.repeat(1_000_000)
    if (verb === 'pause') await sleep(300)
    else if (verb === 'hang') while (!existsSync(`${process.env.TMPDIR}/release`)) await sleep(50)
    else if (verb === 'try') await succeeds(tx, sql)
    else if (verb === 'keep') kept = tx
    else if (verb === 'kept') await Promise.allSettled([explicitly(kept, sql)])
    else if (verb === 'race') void repeat(tx, sql)
    else if (verb === 'stray') void setImmediate().then(() => succeeds(tx, sql))
    else await execute(tx, step)
  }
  return undefined
}

jobs.transactional('script', { maxAttempts: 2 }, interpret)
jobs.transactional('hasty', { maxAttempts: 1, timeout: '2s' }, interpret)
jobs.transactional('chained', { maxAttempts: 2, next: jobs.job('step', () => {}) }, interpret)
jobs.job('direct', { maxAttempts: 1 }, (script: Script) => db.transaction(tx => interpret(script, { tx, attempt: 1 })))
await jobs.run()
process.exit()
