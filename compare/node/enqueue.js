// Enqueues jobs in one call with one system, and prints the jobs per second. main.go runs it with a new database.
import pg from 'pg'
import { PgBoss } from 'pg-boss'
import { Jetbox } from '../../packages/node/dist/index.js'
import { postgres } from '../../packages/node/dist/pg.js'

const [system, size] = [process.argv[2], Number(process.argv[3])]
const connectionString = process.env.DATABASE_URL
const pool = new pg.Pool({ connectionString })
const payloads = Array.from({ length: size }, (_, n) => ({ n, email: `customer-${n}@example.com` }))

/** Measures the second of two calls, so that the connection is open and the code is compiled. */
async function measure(table, enqueue) {
  await enqueue()
  const began = performance.now()
  await enqueue()
  const rate = (1000 * size) / (performance.now() - began)
  const { rows } = await pool.query(`SELECT count(*)::int AS jobs FROM ${table}`)
  if (rows[0].jobs !== 2 * size) throw new Error(`${rows[0].jobs} of ${2 * size} jobs were stored`)
  console.log(rate)
}

if (system === 'jetbox') {
  const jobs = new Jetbox({ db: postgres(pool) })
  const mail = jobs.job('mail', () => {})
  await measure('jetbox.outbox', () => jobs.enqueueMany(pool, payloads.map(payload => mail.prepare(payload))))
} else {
  const boss = new PgBoss({ connectionString, supervise: false, schedule: false })
  await boss.start()
  await boss.createQueue('mail')
  await measure('pgboss.job', () => boss.insert('mail', payloads.map(data => ({ data }))))
  await boss.stop()
}
await pool.end()
