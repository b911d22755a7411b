// This test needs a migrated database, but no running jetbox. It rolls its transaction back.
import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { eq, sql, TransactionRollbackError } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { type Order, pay, payments, placeOrder } from './shop.js'

const db = drizzle(process.env.DATABASE_URL ?? '')
after(() => db.$client.end())

test('an order is paid once, although its job is delivered twice', async () => {
  const run = db.transaction(async tx => {
    const order = await placeOrder(tx, 'ada')
    const { rows: jobs } = await tx.execute<{ message_id: string; subject: string; payload: Order }>(sql`SELECT * FROM jetbox.enqueued()`)
    assert.deepEqual(jobs.map(job => [job.subject, job.payload]), [['jobs.pay', order]])

    await pay(tx, jobs[0].message_id, order)
    await assert.rejects(pay(tx, jobs[0].message_id, order), (error: Error) => (error.cause as { code: string }).code === 'JB002')
    assert.equal(await tx.$count(payments, eq(payments.orderId, order.id)), 1)
    tx.rollback()
  })
  await assert.rejects(run, TransactionRollbackError)
})
