import { type Database, query } from './database.js'
import { type Definition, Job, type JobContext } from './job.js'
import { Declined, JetboxError } from './outcomes.js'
import { checkCursor, encode } from './worker.js'

/** A job that the current transaction has enqueued. */
export interface EnqueuedJob {
  id: string
  name: string
  payload: unknown
  key: string | undefined
  headers: Record<string, string>
  runAt: Date | undefined
}

const enqueuedSQL = `SELECT row_to_json(j)::text AS job FROM jetbox.enqueued() j`

/** Runs jobs inside the transaction that has enqueued them, without a daemon. */
export class TestRunner<Tx extends Db, Db> {
  private readonly finished = new Set<string>()

  constructor(
    private readonly database: Database<Tx, Db>,
    private readonly jobs: Map<string, Definition<Tx>>,
  ) {}

  async enqueued(tx: Tx): Promise<EnqueuedJob[]> {
    const rows = await query<Db>(this.database, tx, enqueuedSQL)
    return rows
      .map(row => JSON.parse(row.job as string))
      .filter(job => !this.finished.has(job.message_id))
      .map(job => ({
        id: job.message_id,
        name: job.subject.replace(/^jobs\./, ''),
        payload: job.payload,
        key: job.key ?? undefined,
        headers: job.headers ?? {},
        runAt: job.run_at ? new Date(job.run_at) : undefined,
      }))
  }

  async runEnqueued(tx: Tx, until?: Date): Promise<EnqueuedJob[]> {
    const ran: EnqueuedJob[] = []
    for (;;) {
      const due = (await this.enqueued(tx)).filter(job => !job.runAt || job.runAt <= (until ?? new Date()))
      if (due.length === 0) return ran
      for (const job of due) await this.run(tx, job)
      ran.push(...due)
    }
  }

  private async run(tx: Tx, { id, name, payload, key, headers }: EnqueuedJob): Promise<void> {
    const job = this.jobs.get(`jobs.${name}`)
    if (!job) throw new JetboxError(`the job ${name} has no handler: import the module that defines it`)
    const context: JobContext = {
      id,
      name,
      key,
      headers,
      attempt: 1,
      idempotencyKey: `test/${id}`,
      signal: new AbortController().signal,
      cursor: undefined,
      progress: () => {},
      saveCursor: checkCursor,
    }
    const result = await job.handler(payload, job.transactional ? { ...context, tx } : context)
    const stored = JSON.parse(encode(result, job))
    this.finished.add(id)
    const next = result instanceof Declined ? job.options.onDeclined : job.options.next
    if (next) await new Job<unknown, Db>(next.subject, this.database).enqueue(tx, stored, { key })
  }
}
