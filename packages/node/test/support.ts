// The *.test.ts files each get a database of their own from integration/packages_node_test.go.
import assert from 'node:assert/strict'
import type { TestContext } from 'node:test'
import { type Database, Jetbox, type JetboxOptions, type Logger } from 'jetbox'

export const databaseURL = process.env.DATABASE_URL ?? ''
export const logger: Logger = { ...console, debug() {}, info() {} }
export const patiently = { timeout: '2m' }

export async function rolledBack<Tx>(db: Database<Tx, unknown>, work: (tx: Tx) => Promise<unknown>): Promise<void> {
  const undo = new Error('roll back')
  const outcome = await db.transaction(tx => work(tx).then(() => Promise.reject(undo))).catch(error => error)
  assert.ifError(outcome === undo ? null : outcome)
}

/** Runs a worker until the test has ended. */
export function work(t: TestContext, jobs: Pick<Jetbox<unknown>, 'run' | 'stop'>): void {
  void jobs.run() // an unhandled rejection fails the test
  t.after(() => jobs.stop())
}

/** Returns the warnings that a worker logs before it starts the daemon. */
export async function warningsAtStart(
  options: JetboxOptions<unknown, unknown>,
  define: (jobs: Jetbox<unknown>) => unknown,
): Promise<string> {
  const warnings: string[] = []
  const jobs = new Jetbox({ ...options, logger: { ...logger, warn: message => warnings.push(message) } })
  define(jobs)
  await Promise.all([jobs.run(), jobs.stop()])
  return warnings.join('\n')
}
