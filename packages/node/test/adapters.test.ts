import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { EventEmitter, once } from 'node:events'
import { test } from 'node:test'
import { setImmediate } from 'node:timers/promises'
import { drizzle as connect } from 'drizzle-orm/node-postgres'
import { type Database, Jetbox } from 'jetbox'
import { drizzle } from 'jetbox/drizzle'
import pg from 'pg'
import { libraries, open, ownAdapter } from './adapters.js'
import type { PrismaClient } from './generated/client.js'
import { databaseURL, logger, patiently, rolledBack, work } from './support.js'

delete process.env.DATABASE_URL // the daemon must get its address from the library

const runAt = new Date('2099-01-01')

for (const name of Object.keys(libraries)) {
  test(name, async t => {
    const { db, root, execute, nest, close } = await open(name, 1, databaseURL)
    t.after(close)
    const jobs = new Jetbox({ db, logger })
    const echo = jobs.transactional('echo', (payload: object) => payload)

    await t.test('gives the daemon its address', () => assert.doesNotReject(jobs.migrate()))

    await t.test('runs every statement in the transaction of its caller', async () => {
      const [id, payload] = [randomUUID(), { snake_case: `$1 ? :name ' \\ é` }]
      await rolledBack(db, async tx => {
        const ids = await jobs.enqueueMany(tx, [echo.prepare(payload, { id, runAt }), echo.prepare({})])
        const last = await echo.enqueueAfter(tx, ids, {})
        const status = await jobs.status(tx, id)
        assert.deepEqual([status.name, status.state, status.runAt], ['echo', 'scheduled', runAt])
        assert.equal(await jobs.reschedule(tx, id, new Date(0)), true)
        assert.equal(await jobs.cancel(tx, ids[1] as string), true)
        await echo.schedule(tx, payload, { name, cron: '@daily', timeZone: 'Europe/Berlin', overlap: 'queue' })
        assert.deepEqual([await jobs.unschedule(tx, name), await jobs.unschedule(tx, name)], [true, false])
        const batch = { id: last, total: 2, done: 1, dead: 0, cancelled: 1, expired: 0 }
        assert.deepEqual(
          (await jobs.runEnqueued(tx)).map(job => job.payload),
          [payload, { batch }],
        )
      })
      assert.equal((await jobs.status(root, id)).state, 'unknown')
    })

    await t.test('names an invalid job without its payload, and enqueues none', async () => {
      const id = randomUUID()
      const list = [echo.prepare({}, { id }), echo.prepare({ card: 'secret' }, { key: 'k'.repeat(5000) })]
      await assert.rejects(jobs.enqueueMany(root, list), {
        name: 'JetboxError',
        message: /^job at index 1(?!.*secret)/s,
      })
      assert.equal((await jobs.status(root, id)).state, 'unknown')
    })

    await t.test('names the role that is missing', () =>
      rolledBack(db, async tx => {
        await execute(tx, 'SET LOCAL ROLE jetbox_producer')
        await assert.rejects(jobs.status(tx, await echo.enqueue(tx, {})), /GRANT jetbox_api/)
      }),
    )

    if (!nest) return
    const write = async (tx: unknown, n: number): Promise<void> =>
      void (await execute(tx, `INSERT INTO effect (step, n) VALUES ('${name}', ${n})`))
    const written = async (): Promise<unknown[]> =>
      (await db.query(root, 'SELECT n::text FROM effect WHERE step = $1 ORDER BY n', [name])).map(row => row.n)

    await t.test('ends a nested transaction together with its parent', async () => {
      const events = new EventEmitter()
      await rolledBack(db, async tx => {
        const entered = once(events, 'entered')
        const nested = nest(tx, async inner => {
          events.emit('entered')
          await once(events, 'ended')
          events.emit('wrote', ...(await Promise.allSettled([write(inner, 9)])))
        })
        void Promise.allSettled([nested])
        await entered
      })
      events.emit('ended')
      assert.equal((await once(events, 'wrote'))[0].status, 'rejected')
      assert.deepEqual(await written(), [])
    })

    await t.test('recovers from an error in a nested transaction', async () => {
      await db.transaction(async tx => {
        await nest(tx, inner => write(inner, 1))
        await assert.rejects(nest(tx, inner => write(inner, 2).then(() => write(inner, 2 ** 40))))
        await write(tx, 3)
      })
      assert.deepEqual(await written(), ['1', '3'])
    })
  })
}

for (const name of ['prisma6', 'prisma7']) {
  test(`${name}: a nested write, which has many statements, does not outlive the rollback`, async t => {
    const { db, root, execute, close } = await open(name, 1, databaseURL)
    t.after(close)
    await execute(root, 'DROP TABLE IF EXISTS part')
    await execute(root, 'CREATE TABLE part (id serial PRIMARY KEY, whole_id int)')
    let written: Promise<unknown> | undefined
    await rolledBack(db, async tx => {
      const { part } = tx as PrismaClient
      const create = Array.from({ length: 30 }, () => ({ parts: { create: {} } }))
      written = Promise.allSettled([part.create({ data: { parts: { create } } })])
      await setImmediate() // Prisma would otherwise run both operations as one batch
      while ((await part.count()) === 0);
    })
    await written
    assert.equal(await (root as PrismaClient).part.count(), 0)
  })
}

test('a worker refuses concurrent transactions on a single client', async t => {
  const client = new pg.Client(databaseURL)
  await client.connect()
  t.after(() => client.end())
  for (const db of [drizzle(connect(client)), ownAdapter(async () => client)] as Database<unknown>[]) {
    const jobs = new Jetbox({ db, logger, url: databaseURL })
    jobs.transactional('book', () => {})
    await assert.rejects(jobs.run(), /single client.*pool/)
  }
})

test('a statement is interrupted after a timeout even if the pool is exhausted', async t => {
  const { db, root, execute, close } = await open('pg', 1, databaseURL)
  const jobs = new Jetbox({ db, logger })
  const stubborn = `DO 'BEGIN LOOP BEGIN PERFORM pg_sleep(600); EXCEPTION WHEN query_canceled THEN END; END LOOP; END'`
  const slow = jobs.transactional('slow', { timeout: '1s', maxAttempts: 1 }, (_, { tx }) => execute(tx, stubborn))
  work(t, jobs)
  t.after(close)
  assert.equal((await jobs.waitFor(root, await slow.enqueue(root, null), patiently)).state, 'dead')
})
