// The worker for integration/packages_features_test.go, which describes the jobs and the calls. Its argument is an adapter.
import assert from 'node:assert/strict'
import { AsyncLocalStorage } from 'node:async_hooks'
import { once } from 'node:events'
import { type Batch, type EnqueuedJob, type EnqueueOptions, Jetbox, Permanent, type TransactionContext } from 'jetbox'
import { open } from './adapters.js'

const { db } = await open(process.argv[2])
const jobs = new Jetbox({ db, groups: { ledger: { ordered: true, skipDead: true } } })

const tenant = new AsyncLocalStorage<string | undefined>()
jobs.use({
  enqueue(outgoing, next) {
    for (const job of outgoing) job.headers.Tenant = 'acme'
    return next()
  },
  run: (job, next) => tenant.run(job.headers.Tenant, next),
})

type Payload = { n: number; batch?: Batch }

const record = (step: string, n: number, { tx, key }: TransactionContext<unknown>): Promise<unknown> =>
  db.query(tx, 'INSERT INTO effect (step, key, n) VALUES ($1, $2, $3::text::int)', [step, key ?? null, String(n)])

async function book({ n }: Payload, job: TransactionContext<unknown>): Promise<void> {
  await record('ledger', n, job)
  if (n < 0) throw new Permanent('the amount is negative')
}

const kinds = {
  note: jobs.transactional('note', { fair: true }, async ({ n, batch }: Payload, job) => {
    await record('note', n, job)
    return { n, tenant: tenant.getStore(), enqueued_at: job.enqueuedAt, batch: batch ?? null }
  }),
  'ledger.credit': jobs.transactional('ledger.credit', book),
  'ledger.debit': jobs.transactional('ledger.debit', book),
  flaky: jobs.job('flaky', { retryDelay: '1h', maxRetryDelay: '2h' }, (_: Payload) => {
    throw new Error('nothing is left')
  }),
  busy: jobs.job('busy', { timeout: '10m' }, async (_: Payload, { progress, signal }) => {
    progress(40, 'waiting')
    if (!signal.aborted) await once(signal, 'abort')
  }),
}

type Spec = { name: keyof typeof kinds; n: number } & Partial<
  Record<'key' | 'id' | 'unique_key' | 'run_at' | 'wait' | 'longest_wait', string>
>
type Call = { op: string; job: Spec; jobs: Spec[]; seconds: number } & Record<
  'id' | 'run_at' | 'name' | 'cron' | 'sql',
  string
>

const options = ({ key, id, unique_key, run_at, wait, longest_wait }: Spec): EnqueueOptions => ({
  key,
  id,
  wait,
  uniqueKey: unique_key,
  longestWait: longest_wait,
  runAt: run_at ? new Date(run_at) : undefined,
})
const many = (tx: unknown, specs: Spec[]): Promise<string[]> =>
  jobs.enqueueMany(
    tx,
    specs.map(job => kinds[job.name].prepare({ n: job.n }, options(job))),
  )
const numbers = (list: EnqueuedJob[]): number[] => list.map(job => (job.payload as Payload).n)

const operations: Record<string, (tx: unknown, call: Call) => Promise<unknown>> = {
  enqueue: (tx, { job }) => kinds[job.name].enqueue(tx, { n: job.n }, options(job)),
  many: (tx, call) => many(tx, call.jobs),
  after: async (tx, { job, jobs }) =>
    kinds[job.name].enqueueAfter(tx, await many(tx, jobs), { n: job.n }, options(job)),
  cancel: (tx, { id }) => jobs.cancel(tx, id),
  reschedule: (tx, { id, run_at }) => jobs.reschedule(tx, id, new Date(run_at)),
  every: (tx, { job, name, cron }) => kinds[job.name].schedule(tx, { n: job.n }, { name, cron, key: job.key }),
  remove_schedule: (tx, { name }) => jobs.unschedule(tx, name),
  async status(tx, { id }) {
    const { state, percent = null, note = null, result = null, errors } = await jobs.status(tx, id)
    return { state, percent, note, result, errors: errors.map(({ error }) => error) }
  },
  wait: (tx, { id, seconds }) =>
    jobs.waitFor(tx, id, { timeout: `${seconds}s` }).then(
      job => job.result,
      error => (error.name === 'TimeoutError' ? 'timeout' : Promise.reject(error)),
    ),
  enqueued: tx => jobs.enqueued(tx).then(numbers),
  run_enqueued: tx => jobs.runEnqueued(tx).then(numbers),
  sql: (tx, { sql }) => db.query(tx, sql, []).then(() => null),
}

jobs.job('client', async ({ calls, rollback }: { calls: Call[]; rollback: boolean }) => {
  const results: unknown[] = []
  const undo = new Error('roll back')
  try {
    await db.transaction(async tx => {
      for (const call of calls) results.push(await (operations[call.op] ?? assert.fail(call.op))(tx, call))
      if (rollback) throw undo
    })
  } catch (error) {
    if (error !== undo) return { error: (error as Error).message }
  }
  return results
})

await jobs.run()
process.exit()
