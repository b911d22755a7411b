import { JetboxError } from './outcomes.js'
import type { JobContext } from './types.js'

/** A job that is about to be enqueued. */
export interface OutgoingJob {
  readonly name: string
  readonly payload: unknown
  readonly key: string | undefined
  /** Middleware may add to these. */
  readonly headers: Record<string, string>
}

/** Each method must call `next` once. It can throw an error of its own, but cannot turn a failure into a success. */
export interface Middleware<Tx = unknown> {
  /** Wraps each statement that enqueues jobs. `next` returns their IDs. */
  enqueue?(jobs: readonly OutgoingJob[], next: () => Promise<string[]>): unknown
  /** Wraps each attempt, inside the transaction if the job has one. `next` returns the handler's result. */
  run?(job: JobContext & { payload: unknown; tx?: Tx }, next: () => Promise<unknown>): unknown
}

type Layer<Result> = (next: () => Promise<Result>) => unknown

/** Runs work inside the layers. Its outcome counts even if a layer forgets to await it, to return it or to rethrow it. */
export async function surround<Result>(
  [layer, ...inner]: Layer<Result>[],
  work: () => Promise<Result>,
): Promise<Result> {
  if (!layer) return work()
  const misuse = (): Error =>
    new JetboxError('a middleware must call next() exactly once before it returns, or throw an error')
  let running: Promise<Result> | undefined
  let settled: Promise<unknown> | undefined
  let returned = false
  try {
    await layer(() => {
      if (running || returned) throw misuse()
      running = surround(inner, work)
      settled = Promise.allSettled([running])
      return running
    })
  } finally {
    returned = true
    await settled
  }
  if (!running) throw misuse()
  return running
}
