import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { Jetbox } from 'jetbox'
import { postgres } from 'jetbox/pg'
import pg from 'pg'
import { libraries, open } from './adapters.js'
import { databaseURL, logger, patiently, rolledBack, work } from './support.js'

const pool = new pg.Pool({ connectionString: databaseURL })
after(() => pool.end())
const db = postgres(pool)

test('an event runs each job that listens to it, in a test and in a worker', async t => {
  const jobs = new Jetbox({ db, logger })
  const mail = jobs.job('mail', { listen: ['orders.placed'] }, (order: number) => order)
  jobs.job('search', { listen: ['orders.>'] }, (order: number, { key, headers }) => [
    order,
    key,
    headers['Event-Subject'],
  ])
  await rolledBack(db, async tx => {
    const other = new Jetbox({ db }) // it defines no listener
    assert.deepEqual(await other.publish(tx, 'orders.placed', 7), [])
    await jobs.registerListeners(tx)
    await other.publish(tx, 'orders.placed', 7)
    const names = (await jobs.runEnqueued(tx)).map(job => job.name)
    assert.deepEqual(names, ['mail', 'search'])
  })
  work(t, jobs)
  await jobs.waitFor(pool, await mail.enqueue(pool, 1), patiently) // the worker has started
  const [id] = await jobs.publish(pool, 'orders.paid', 7, { key: 'ada' })
  assert.deepEqual((await jobs.waitFor(pool, id as string, patiently)).result, [7, 'ada', 'orders.paid'])
})

type Jobs = Jetbox<pg.PoolClient, pg.Pool | pg.ClientBase>

function greeter(consumer?: string): Jobs {
  const jobs = new Jetbox({ db, logger, config: { worker: { consumer } } })
  jobs.job('greet', { listen: ['users.*'] }, () => {})
  return jobs
}

async function reached(jobs: Jobs, tx: pg.PoolClient, event = 'users.joined'): Promise<string[]> {
  const ids = await jobs.publish(tx, event, {})
  const names = (await jobs.enqueued(tx)).filter(job => ids.includes(job.id)).map(job => job.name)
  return names.sort()
}

const store = (tx: pg.Pool | pg.ClientBase, name: string): Promise<unknown> =>
  tx.query(`SELECT jetbox.store_listeners('worker', $1)`, [
    JSON.stringify([{ subject: `jobs.${name}`, pattern: 'users.*' }]),
  ])

test('an event reaches defined, declared and configured listeners before their first worker, and stores nothing', () =>
  rolledBack(db, async tx => {
    const handlers = [{ subject: 'jobs.audit', listen: ['users.>'], sql: 'audit' }]
    const jobs = new Jetbox({ db, config: { worker: { handlers } } })
    jobs.job('greet', { listen: ['users.*', 'users.joined'] }, () => {})
    jobs.declare('count', { listen: ['*.joined'] })
    assert.deepEqual(await reached(jobs, tx), ['audit', 'count', 'greet'])
    assert.deepEqual(await reached(jobs, tx, 'users.joined.late'), ['audit'])
    assert.deepEqual(await reached(new Jetbox({ db }), tx), [])
  }))

test('an event does not reach a listener that has ended', () =>
  rolledBack(db, async tx => {
    await store(tx, 'greet')
    await tx.query(`SELECT jetbox.remove_listener('jobs.greet')`)
    assert.deepEqual(await reached(greeter(), tx), [])
  }))

test('an event gives one job during a rename, and two for two programs', () =>
  rolledBack(db, async tx => {
    await store(tx, 'welcome')
    assert.deepEqual(await reached(greeter(), tx), ['welcome'])
    assert.deepEqual(await reached(greeter('other'), tx), ['greet', 'welcome'])
  }))

test('a listener that is added in every way gets one job', () =>
  rolledBack(db, async tx => {
    const jobs = greeter()
    await store(tx, 'greet')
    for (let i = 0; i < 2; i++) {
      await jobs.registerListeners(tx)
      await tx.query(`INSERT INTO jetbox.listener VALUES ('jobs.greet', 'users.*')`)
    }
    assert.equal((await jobs.publish(tx, 'users.joined', {})).length, 1)
  }))

test('listen is refused if it is not an array, or if a handler drops a pattern of its declaration', () => {
  const jobs = new Jetbox({ db })
  assert.throws(() => jobs.declare('wrong', { listen: 'users.>' as never }), /job wrong: listen must be an array/)
  const count = jobs.declare('count', { listen: ['users.joined'] })
  assert.throws(() => jobs.job(count, { listen: ['users.left'] }, () => {}), /users.joined.*only in declare/)
  jobs.job(count, () => {})
})

test('run rejects with the whole explanation of a possible rename', async t => {
  await store(pool, 'welcome')
  t.after(() => pool.query(`SELECT jetbox.remove_listener('jobs.welcome')`))
  await assert.rejects(
    greeter().run(),
    /jobs.greet cannot begin to listen.*keep the subject jobs.welcome, .*listener remove jobs.welcome.*\(worker.consumer\)/,
  )
})

test('each library publishes to its own listeners, and names enqueue for the subject of a handler', async t => {
  const worker = new Jetbox({ db, logger })
  const direct = worker.job('direct', () => {})
  work(t, worker)
  await worker.waitFor(pool, await direct.enqueue(pool, null), patiently) // the worker has started
  for (const name of Object.keys(libraries)) {
    await t.test(name, async t => {
      const { db, root, close } = await open(name, 1, databaseURL)
      t.after(close)
      const jobs = new Jetbox({ db })
      jobs.declare('count', { listen: ['pages.viewed'] })
      await rolledBack(db, async tx => assert.equal((await jobs.publish(tx, 'pages.viewed', {})).length, 1))
      assert.deepEqual(await jobs.publish(root, 'pages.closed', {}), [])
      await assert.rejects(jobs.publish(root, direct.subject, {}), /use enqueue instead of publish/)
      await assert.rejects(jobs.publish(root, jobs.declare('unstarted').subject, {}), /use enqueue instead of publish/)
    })
  }
})
