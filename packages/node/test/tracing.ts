import { context, propagation, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api'
import type { Middleware } from 'jetbox'

export const tracing: Middleware = {
  enqueue(jobs, next) {
    for (const job of jobs) propagation.inject(context.active(), job.headers)
    return next()
  },
  run(job, next) {
    const parent = propagation.extract(context.active(), job.headers)
    return trace.getTracer('jobs').startActiveSpan(job.name, { kind: SpanKind.CONSUMER }, parent, async span => {
      await next().catch(() => span.setStatus({ code: SpanStatusCode.ERROR })) // the job still fails
      span.end()
    })
  },
}
