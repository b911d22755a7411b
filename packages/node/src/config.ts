import { JetboxError } from './outcomes.js'
import { priorityHeaders } from './priority.js'
import type { Definition, Rule } from './types.js'

type Section = Record<string, unknown>

/** Settings in the format of jetbox.yaml. */
export interface Config extends Section {
  subjects?: Section[]
  schedules?: Section[]
  worker?: Section & { handlers?: Section[] }
}

/** The options of `new Jetbox()` that can contain rules. */
interface Shared {
  groups?: Record<string, Rule>
  limit?: Rule['limit']
  config?: Config
}

/** Returns the concurrency of each queue. Only the queues in `selection` share the total, or all if it is empty. */
export function divide<Tx>(
  jobs: Definition<Tx>[],
  concurrency: number | Record<string, number> | undefined,
  poolSize: number,
  selection: string[],
): Record<string, number> {
  const queues = [...new Set(jobs.map(job => job.options.queue ?? 'default'))]
  const running = selection.length > 0 ? new Set(selection).size : queues.length
  // Two connections stay free for handlers that also use the pool outside their transaction.
  const total = typeof concurrency === 'number' ? concurrency : poolSize - 2
  const share = Math.max(1, Math.floor(total / Math.max(1, running)))
  const chosen = typeof concurrency === 'object' ? concurrency : {}
  return Object.fromEntries(['default', ...queues].map(queue => [queue, chosen[queue] ?? share]))
}

/** Translates the jobs to the daemon's configuration, and adds them to the user's. The daemon validates it. */
export function configure<Tx>(jobs: Definition<Tx>[], calls: Record<string, number>, shared: Shared): Config {
  const { config } = shared
  checkGroups(jobs, shared.groups ?? {})
  const handlers = jobs.map(({ subject, options, transactional }) => ({
    subject,
    answers: transactional ? 'in_transaction' : undefined,
    listen: options.listen,
    queue: options.queue,
    timeout: options.timeout,
    give_up_after: options.giveUpAfter,
    max_attempts: options.maxAttempts ?? config?.worker?.max_attempts, // give_up_after would hide the worker's default
    retry_delay: options.retryDelay,
    max_retry_delay: options.maxRetryDelay,
    // biome-ignore lint/suspicious/noThenProperty: this is a key of jetbox.yaml
    then: options.next?.subject,
    on_declined: options.onDeclined?.subject,
    on_dead: options.onDead?.subject,
  }))
  const schedules = jobs
    .filter(({ options }) => options.cron !== undefined)
    .map(({ name, subject, options }) => ({
      name,
      subject,
      cron: options.cron,
      time_zone: options.timeZone,
      headers: priorityHeaders(options.priority),
    }))
  const named = Object.keys(calls).filter(queue => queue !== 'default')

  return {
    ...config,
    subjects: rules(jobs, shared).map(({ entry }) => entry),
    schedules: [...schedules, ...(config?.schedules ?? [])],
    worker: {
      calls: calls.default,
      queues: Object.fromEntries(named.map(queue => [queue, { calls: calls[queue] }])),
      ...config?.worker,
      handlers: [...handlers, ...(config?.worker?.handlers ?? [])],
    },
  }
}

const hasRule = ({ ordered, skipDead, fair, limit, override }: Rule): boolean =>
  Boolean(ordered || skipDead || fair || limit || override)

function checkGroups<Tx>(jobs: Definition<Tx>[], groups: Record<string, Rule>): void {
  const own = jobs.filter(job => hasRule(job.options) && !job.options.override)
  const nested = Object.keys(groups).filter(group => !groups[group]?.override)
  for (const group of Object.keys(groups)) {
    const isMember = (name: string): boolean => name.startsWith(`${group}.`)
    if (!jobs.some(job => isMember(job.name))) {
      throw new JetboxError(`the group ${group} has no jobs: give them names that start with "${group}."`)
    }
    // Only the most specific rule applies, so this member would silently leave the group's order.
    const conflict = [...own.map(job => job.name), ...nested].find(isMember)
    if (conflict) {
      throw new JetboxError(
        `${conflict} belongs to the group ${group}: set ordered, skipDead, fair and limit only on that group`,
      )
    }
  }
}

/** Returns the entries of the section `subjects`, each with advice on how to add a limit to it. */
function rules<Tx>(jobs: Definition<Tx>[], { groups = {}, limit, config }: Shared): { entry: Section; fix: string }[] {
  return [
    ...jobs
      .filter(job => hasRule(job.options))
      .map(job => ({ entry: rule(job.subject, job.options), fix: addLimit('the options of the job') })),
    ...Object.entries(groups).map(([group, options]) => ({
      entry: rule(`jobs.${group}.>`, options),
      fix: addLimit(`the group ${group}`),
    })),
    ...(limit ? [{ entry: rule('jobs.>', { limit }), fix: addLimit('new Jetbox()') }] : []),
    ...(config?.subjects ?? []).map(entry => ({
      entry,
      fix: `add at_once: 16 to ${entry.subject} in config.subjects`,
    })),
  ]
}

const addLimit = (place: string): string => `add limit: { atOnce: 16 } to ${place}`

/** Returns advice on adding the limit that a job's priorities need, or undefined if the job already has one. */
export function missingLimit<Tx>(job: Definition<Tx>, shared: Shared): string | undefined {
  // As in the daemon, the longest pattern applies, and then the one with the fewest wildcards.
  const literal = (pattern: string): number => pattern.replace(/[*>]/g, '').length
  const [applies] = rules([job], shared)
    .map(each => ({ ...each, pattern: String(each.entry.subject) }))
    .filter(({ pattern }) => matches(pattern, job.subject))
    .sort((a, b) => b.pattern.length - a.pattern.length || literal(b.pattern) - literal(a.pattern))
  if (!applies) return addLimit('new Jetbox()')
  return applies.entry.at_once || applies.entry.per_second ? undefined : applies.fix
}

export function matches(pattern: string, subject: string): boolean {
  const [wanted, parts] = [pattern.split('.'), subject.split('.')]
  const fits = wanted.at(-1) === '>' ? parts.length >= wanted.length : parts.length === wanted.length
  return fits && wanted.every((part, i) => part === '*' || part === '>' || part === parts[i])
}

const rule = (subject: string, { ordered, skipDead, fair, limit, override }: Rule): Section => ({
  subject,
  ordered,
  skip_dead: skipDead,
  fair,
  at_once: limit?.atOnce,
  at_once_per_key: limit?.atOncePerKey,
  per_second: limit?.perSecond,
  per_second_per_key: limit?.perSecondPerKey,
  burst: limit?.burst,
  override,
})

const optionKeys =
  /(?<![\w."-])(give_up_after|max_attempts|(max_)?retry_delay|on_declined|on_dead|skip_dead|time_zone|(at_once|per_second)(_per_key)?|then(?=:)|calls(?=:))\b/g
const renamed: Record<string, string> = Object.fromEntries([
  ['then', 'next'],
  ['calls', 'concurrency'],
])

/** Replaces the keys of jetbox.yaml in one of the daemon's errors with the options, unless the user's config has them. */
export function withOptionNames(message: string, config: Config = {}): string {
  if (message.includes('unknown key')) return message // only config can have one, and the error lists its valid keys
  return message.replace(optionKeys, key => {
    if (JSON.stringify(config).includes(`"${key}":`)) return key
    return renamed[key] ?? key.replace(/_(.)/g, (_, letter) => letter.toUpperCase())
  })
}
