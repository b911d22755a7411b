// The listeners that this process defines. `publish` passes them along, so that they get events before a worker has stored them.
import { type Config, matches } from './config.js'
import { JetboxError } from './outcomes.js'

export class Listeners {
  /** The name under which the worker stores its listeners. */
  readonly program: string
  /** The subjects of all jobs, including those that do not listen. */
  readonly subjects = new Set<string>()
  private readonly patterns = new Map<string, readonly string[]>()

  constructor(config: Config | undefined) {
    this.program = String(config?.worker?.consumer || 'worker')
    for (const { subject, listen } of config?.worker?.handlers ?? []) this.set(String(subject), listen)
  }

  /** Records the option `listen` of a job's declaration or of its handler. */
  set(subject: string, listen: unknown): void {
    this.subjects.add(subject)
    if (listen == null) return
    const label = `job ${subject.replace(/^jobs\./, '')}`
    if (!Array.isArray(listen) || listen.some(pattern => typeof pattern !== 'string')) {
      throw new JetboxError(`${label}: listen must be an array of strings, such as ['orders.placed']`)
    }
    // A process that imports only the declaration would keep sending these events to the handler.
    const dropped = this.patterns.get(subject)?.find(pattern => !listen.includes(pattern))
    if (dropped) {
      throw new JetboxError(
        `${label}: the handler's option listen omits ${dropped}, which the declaration has: set listen only in declare()`,
      )
    }
    this.patterns.set(subject, listen)
  }

  /** Returns the listeners that match an event, in the format of jetbox.insert_event, or null if there are none. */
  matching(event: string): string | null {
    const found = [...this.patterns].flatMap(([subject, patterns]) =>
      patterns.filter(pattern => matches(pattern, event)).map(pattern => ({ subject, pattern })),
    )
    return found.length > 0 ? JSON.stringify(found) : null
  }
}
