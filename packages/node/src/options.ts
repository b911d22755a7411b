// JavaScript callers have no type checker, and may pass the options of another job queue.
import { warnOnce } from './errors.js'
import type { Definition, EnqueueOptions } from './job.js'

export const jobOptions: (keyof Definition<never>['options'])[] = [
  'queue',
  'cron',
  'timeZone',
  'timeout',
  'giveUpAfter',
  'maxAttempts',
  'retryDelay',
  'maxRetryDelay',
  'next',
  'onDeclined',
  'onDead',
  'schema',
  'ordered',
  'skipDead',
  'fair',
  'limit',
]
export const enqueueOptions: (keyof EnqueueOptions)[] = [
  'id',
  'key',
  'runAt',
  'uniqueKey',
  'wait',
  'longestWait',
  'headers',
]

/** Warns once about each unknown option. An error would break programs that pass extra properties on purpose. */
export function checkOptions(job: string, options: object, known: string[]): void {
  for (const name in options) {
    if (known.includes(name)) continue
    warnOnce(`job ${job}: the unknown option ${name} is ignored: use one of ${known.join(', ')}`)
  }
}
