import type { Producer } from './producer.js'
import type { EnqueueOptions, Next, PreparedJob, ScheduleOptions } from './types.js'

/** A kind of job, as returned by `Jetbox.job`, `Jetbox.transactional` and `Jetbox.declare`. */
export class Job<Payload, Db> implements Next<Payload> {
  declare readonly accepts?: (payload: Payload) => void
  readonly subject: string

  constructor(
    private readonly kind: PreparedJob['kind'],
    private readonly producer: Producer<Db>,
  ) {
    this.subject = kind.subject
  }

  /** Enqueues a job as part of the transaction tx, and returns its ID. The job runs only if tx commits. */
  async enqueue(tx: Db, payload: Payload, options: EnqueueOptions = {}): Promise<string> {
    const [id] = await this.producer.enqueue(tx, [this.prepare(payload, options)])
    return id as string
  }

  /** Describes a job for `Jetbox.enqueueMany`, without enqueuing it. */
  prepare(payload: Payload, options: EnqueueOptions = {}): PreparedJob {
    return { kind: this.kind, payload, options }
  }

  /**
   * Enqueues a job that runs once all of the given jobs have ended, and returns its ID. tx must have enqueued those jobs.
   * jetbox adds their outcomes to the payload, as `batch`.
   */
  async enqueueAfter(
    tx: Db,
    ids: readonly string[],
    payload: Omit<Payload, 'batch'>,
    options: Pick<EnqueueOptions, 'key' | 'headers' | 'expiresAt' | 'priority'> = {},
  ): Promise<string> {
    const [id] = await this.producer.after(tx, ids, this.prepare(payload as Payload, options))
    return id as string
  }

  /** Creates or changes a schedule that enqueues this job periodically, until `Jetbox.unschedule` removes it. */
  schedule(tx: Db, payload: Payload, options: ScheduleOptions): Promise<void> {
    return this.producer.every(tx, this.prepare(payload, options), options)
  }
}

/** A kind of job whose handler is defined elsewhere. It is enqueued with an `Input`, and its handler receives a `Payload`. */
export interface DeclaredJob<Input, Db, Payload = Input> extends Job<Input, Db> {
  /** Exists only for the type checker. */
  readonly delivers?: () => Payload
}
