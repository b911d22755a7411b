import * as Sentry from '@sentry/node'
import { type Middleware, Snooze } from 'jetbox'

export const sentry: Middleware = {
  run: (job, next) =>
    Sentry.withIsolationScope(scope => {
      scope.setTags({ job: job.name, jobId: job.id })
      return next().catch(error => error instanceof Snooze || Sentry.captureException(error)) // the job still fails
    }),
}
