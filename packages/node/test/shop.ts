// The application that integration/packages_test.go drives. Its arguments are an adapter and a command.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { type Database, Declined, Jetbox, Permanent, RetryAfter, Snooze } from 'jetbox'
import { open } from './adapters.js'

const [adapter, command] = process.argv.slice(2)

class OutOfStock extends Error {}

async function main<Tx extends Db, Db>(db: Database<Tx, Db>): Promise<void> {
  const jobs = new Jetbox({
    db,
    config: JSON.parse(process.env.CONFIG ?? '{}'),
    onError: (error, job) => console.log(`hook: ${job.id} ${(error as Error).message}`),
  })
  const record = (tx: Tx, step: string, key: string | undefined, n: number): Promise<unknown> =>
    db.query(tx, 'INSERT INTO effect (step, key, n) VALUES ($1, $2, $3::text::int)', [step, key ?? null, String(n)])

  const ship = jobs.transactional('ship', { ordered: true }, async ({ n }: { n: number }, { tx, key }) => {
    await record(tx, 'ship', key, n)
  })
  const pay = jobs.transactional('pay', { ordered: true, next: ship }, async ({ n }: { n: number }, { tx, key }) => {
    await record(tx, 'pay', key, n)
    return { n }
  })

  const options = { maxAttempts: 2, onDeclined: ship }
  const act = jobs.transactional('act', options, async ({ action, n }: { action: string; n: number }, job) => {
    await record(job.tx, action, job.key, n)
    if (action === 'raise') throw new OutOfStock('nothing is left')
    if (action === 'permanent') throw new Permanent('no address')
    if (action === 'snooze') throw new Snooze(3600)
    if (action === 'decline') return new Declined({ n })
    if (action === 'hang') await new Promise(() => console.log(`hanging: ${job.id}`))
    if (action === 'quiet') return undefined
    if (action === 'odd') return 1n
    if (action === 'crash') process.kill(process.pid, 'SIGKILL')
    if (action === 'wait') {
      job.progress(40, 'waiting')
      await once(job.signal, 'abort')
      console.log(`stopped: ${job.id}`)
    }
    const [row] = await db.query(job.tx, `SELECT current_setting('transaction_isolation') AS level`, [])
    return row?.level
  })
  jobs.transactional('slow', { timeout: '1s', maxAttempts: 1 }, async (_, { tx, signal }) => {
    await record(tx, 'slow', undefined, 0)
    if (!signal.aborted) await once(signal, 'abort')
  })
  jobs.job('resume', { queue: 'bulk', limit: { atOnce: 3 }, cron: '0 3 1 1 *' }, (_, job) => {
    if (job.cursor) return [job.cursor, job.attempt, job.idempotencyKey]
    job.saveCursor('page 2')
    throw new RetryAfter(0.1, 'interrupted')
  })

  if (command === 'work') return jobs.run()
  await db.transaction(async tx => {
    await act.enqueue(tx, { action: 'unique', n: 1 }, { uniqueKey: 'u', headers: { Tenant: 'a' } })
    await act.enqueue(tx, { action: 'unique', n: 1 }, { uniqueKey: 'u', headers: { Tenant: 'a' } })
    await act.enqueue(tx, { action: 'later', n: 2 }, { runAt: new Date('2099-01-01T00:00:00Z'), key: 'k' })
  })
  const rollback = new Error('roll back')
  const test = db.transaction(async tx => {
    const id = await pay.enqueue(tx, { n: 7 }, { key: 'ada' })
    const tomorrow = new Date(Date.now() + 86_400_000)
    await act.enqueue(tx, { action: 'decline', n: 8 }, { runAt: tomorrow })
    const [first] = await jobs.enqueued(tx)
    assert.deepEqual(first, { id, name: 'pay', payload: { n: 7 }, key: 'ada', headers: {}, runAt: undefined })
    const names = async (until?: Date): Promise<string[]> => (await jobs.runEnqueued(tx, { until })).map(j => j.name)
    assert.deepEqual(await names(), ['pay', 'ship'])
    assert.deepEqual(await names(tomorrow), ['act', 'ship'])
    const effects = await db.query(
      tx,
      `SELECT string_agg(concat(step, key, n), ' ' ORDER BY id) AS all FROM effect`,
      [],
    )
    assert.equal(effects[0]?.all, 'payada7 shipada7 decline8 ship8')
    throw rollback
  })
  await test.catch(error => assert.ifError(error === rollback ? null : error))
  await jobs.migrate()
}

const { db, close } = await open(adapter)
await main(db)
await close()
