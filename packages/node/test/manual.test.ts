import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { trace } from '@opentelemetry/api'
import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node'
import * as Sentry from '@sentry/node'
import { Jetbox } from 'jetbox'
import { open } from './adapters.js'
import { sentry } from './sentry.js'
import { logger, patiently, work } from './support.js'
import { tracing } from './tracing.js'

test('the reference shows the programs that are tested', () => {
  const read = (path: string): string => readFileSync(new URL(`../${path}`, import.meta.url), 'utf8')
  for (const file of ['tracing.ts', 'sentry.ts', 'orders.cts', 'implicit-typeorm.ts', 'implicit-nest.ts'])
    assert.ok(read('../REFERENCE.md').includes(read(file)), file)
})

test('the middleware of the reference', async t => {
  const events: Sentry.Event[] = []
  new NodeTracerProvider().register()
  Sentry.init({
    dsn: 'http://key@sentry.invalid/1',
    transport: () => ({ send: async () => ({}), flush: async () => true }), // nothing leaves the process
    defaultIntegrations: false,
    beforeSend(event) {
      events.push(event)
      return null
    },
  })
  const { db, root, close } = await open('pg')
  const jobs = new Jetbox({ db, logger })
  jobs.use(tracing)
  jobs.use(sentry)
  const traced = jobs.transactional('traced', () => trace.getActiveSpan()?.spanContext().traceId)
  const fail = jobs.job('fail', { maxAttempts: 1 }, (id: string | null) => {
    if (id) Sentry.setUser({ id })
    throw new Error('nothing is left')
  })
  work(t, jobs)
  t.after(close)

  await t.test('continues the trace of a request in its job', () =>
    trace.getTracer('web').startActiveSpan('request', async span => {
      assert.ok(span.isRecording())
      const { result } = await jobs.waitFor(root, await traced.enqueue(root, null), patiently)
      assert.equal(result, span.spanContext().traceId)
    }),
  )
  await t.test("reports each failure to Sentry, without the previous job's user", async () => {
    for (const user of ['ada', null])
      assert.equal((await jobs.waitFor(root, await fail.enqueue(root, user), patiently)).state, 'dead')
    await Sentry.flush()
    assert.deepEqual(
      events.map(event => `${String(event.tags?.job)} ${event.user?.id}`),
      ['fail ada', 'fail undefined'],
    )
  })
})
