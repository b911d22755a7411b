// A library forgets its implicit transaction once it ends, so code that a handler has left running writes outside the transaction.
// That is harmless after a commit. After a rollback, the job's retry would repeat those writes.
import { AsyncLocalStorage } from 'node:async_hooks'
import { endedError } from './driver.js'
import type { Guard } from './guard.js'

/** Tracks the code that the transactions of one pool have started. */
export class Scope {
  private readonly current = new AsyncLocalStorage<{ finished?: Guard }>()

  /** Runs the work of the transaction that `guard` protects. */
  async run<Result>(guard: Guard, work: () => Promise<Result>): Promise<Result> {
    const state: { finished?: Guard } = {}
    try {
      return await this.current.run(state, work)
    } finally {
      state.finished = guard
    }
  }

  /** Whether the calling code was started by work that has since returned or thrown. */
  get isLeftOver(): boolean {
    return this.current.getStore()?.finished !== undefined
  }

  /** Call this before taking a connection. Leftover code waits until its transaction ends, and fails unless that commits. */
  async admit(): Promise<void> {
    const guard = this.current.getStore()?.finished
    await guard?.ended
    if (guard && guard.outcome !== 'COMMIT') throw endedError()
  }
}

const scopes = new WeakMap<object, Scope>()

/** Returns the scope of a library's client. The first call runs `install`, which makes the client call `admit`. */
export function scopeOf(client: object, install: (scope: Scope) => void): Scope {
  const known = scopes.get(client)
  if (known) return known
  const scope = new Scope()
  install(scope)
  scopes.set(client, scope)
  return scope
}
