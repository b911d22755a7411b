// Drains a backlog of jobs with one system, and prints the jobs per second. main.go runs it with a new database.
import { run, runMigrations, Logger } from 'graphile-worker'
import pg from 'pg'
import { PgBoss } from 'pg-boss'
import { Jetbox } from '../../packages/node/dist/index.js'
import { postgres } from '../../packages/node/dist/pg.js'

const [system, backlog, concurrency] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])]
const connectionString = process.env.DATABASE_URL
const pool = new pg.Pool({ connectionString, max: concurrency + 2 })
const insert = 'INSERT INTO effect VALUES ($1)'

// The clock runs from 20% to 90% of the backlog, which leaves out the start and the last polls.
const [first, last] = [Math.ceil(0.2 * backlog), Math.ceil(0.9 * backlog)]
const { promise: drained, resolve } = Promise.withResolvers()
let [handled, began, rate] = [0, 0, 0]
function count() {
  handled++
  if (handled === first) began = performance.now()
  if (handled === last) rate = (1000 * (last - first)) / (performance.now() - began)
  if (handled === backlog) resolve()
}

async function jetbox(transactional) {
  const logger = { ...console, info() {} }
  const jobs = new Jetbox({ db: postgres(pool), concurrency, logger })
  if (transactional) jobs.transactional('insert', ({ n }, { tx }) => tx.query(insert, [n]).then(count))
  else jobs.job('insert', ({ n }) => pool.query(insert, [n]).then(count))
  await pool.query(`SELECT jetbox.enqueue('jobs.insert', json_build_object('n', n)) FROM generate_series(1, $1::int) n`, [backlog])
  await Promise.race([jobs.run(), drained])
  await jobs.stop()
}

async function boss() {
  // Without a burst trigger and fresh statistics for it, each worker would wait two seconds after every job.
  const boss = new PgBoss({ connectionString, max: 2 * concurrency, superviseIntervalSeconds: 1, monitorIntervalSeconds: 1, queueCacheIntervalSeconds: 1 })
  await boss.start()
  await boss.createQueue('insert')
  await boss.insert('insert', Array.from({ length: backlog }, (_, i) => ({ data: { n: i + 1 } })))
  await pool.query('ANALYZE')
  const options = { transactional: true, batchSize: 1, localConcurrency: concurrency, burstWhenReadyExceeds: 1, pollingIntervalSeconds: 0.5 }
  await boss.work('insert', options, ([job], tx) => tx.executeSql(insert, [job.data.n]).then(count))
  await drained
  await boss.stop()
}

async function graphile() {
  const options = { connectionString, concurrency, maxPoolSize: concurrency, logger: new Logger(() => () => {}) }
  await runMigrations(options)
  await pool.query(`SELECT graphile_worker.add_job('insert', json_build_object('n', n)) FROM generate_series(1, $1::int) n`, [backlog])
  await pool.query('ANALYZE')
  const runner = await run({ ...options, taskList: { insert: ({ n }) => pool.query(insert, [n]).then(count) } })
  await drained
  await runner.stop()
}

await pool.query('CREATE TABLE effect (n int NOT NULL)')
await { 'jetbox-transactional': () => jetbox(true), jetbox: () => jetbox(false), 'pg-boss': boss, 'graphile-worker': graphile }[system]()
const { rows } = await pool.query('SELECT count(*)::int AS effects, count(DISTINCT n)::int AS jobs FROM effect')
if (rows[0].effects !== backlog || rows[0].jobs !== backlog) throw new Error(`${backlog} jobs have left ${JSON.stringify(rows[0])}`)
await pool.end()
console.log(rate)
