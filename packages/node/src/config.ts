import type { Definition } from './job.js'

type Section = Record<string, unknown>

/** Settings in the format of jetbox.yaml. */
export interface Config extends Section {
  subjects?: Section[]
  schedules?: Section[]
  worker?: Section & { handlers?: Section[] }
}

interface Settings {
  concurrency?: number | Record<string, number>
  config?: Config
}

/** Translates the jobs to the daemon's configuration, and adds them to the user's. The daemon validates it. */
export function configure<Tx>(jobs: Definition<Tx>[], { concurrency, config }: Settings, pool: number): Config {
  const queues = new Set(jobs.map(job => job.options.queue ?? 'default'))
  // Two connections stay free for handlers that also use the pool outside their transaction.
  const total = typeof concurrency === 'number' ? concurrency : pool - 2
  const calls = (queue: string): number =>
    (typeof concurrency === 'object' ? concurrency[queue] : undefined) ?? Math.max(1, Math.floor(total / queues.size))

  const handlers = jobs.map(({ subject, options, transactional }) => ({
    subject,
    answers: transactional ? 'in_transaction' : undefined,
    queue: options.queue,
    timeout: options.timeout,
    give_up_after: options.giveUpAfter ?? '1d',
    max_attempts: options.maxAttempts,
    // biome-ignore lint/suspicious/noThenProperty: this is a key of jetbox.yaml
    then: options.next?.subject,
    on_declined: options.onDeclined?.subject,
    on_dead: options.onDead?.subject,
  }))
  const subjects = jobs
    .filter(({ options }) => options.ordered || options.limit)
    .map(({ subject, options: { ordered, limit } }) => ({
      subject,
      ordered,
      at_once: limit?.atOnce,
      at_once_per_key: limit?.atOncePerKey,
      per_second: limit?.perSecond,
      per_second_per_key: limit?.perSecondPerKey,
    }))
  const schedules = jobs
    .filter(({ options }) => options.cron !== undefined)
    .map(({ name, subject, options }) => ({ name, subject, cron: options.cron, time_zone: options.timeZone }))
  const named = [...queues].filter(queue => queue !== 'default')

  return {
    ...config,
    subjects: [...subjects, ...(config?.subjects ?? [])],
    schedules: [...schedules, ...(config?.schedules ?? [])],
    worker: {
      calls: calls('default'),
      queues: Object.fromEntries(named.map(queue => [queue, { calls: calls(queue) }])),
      ...config?.worker,
      handlers: [...handlers, ...(config?.worker?.handlers ?? [])],
    },
  }
}
