// This test needs a migrated database, but no worker. It rolls its transaction back.
import assert from 'node:assert/strict'
import { after, test } from 'node:test'
import { eq, TransactionRollbackError } from 'drizzle-orm'
import { db, jobs, placeOrder, shipments } from './shop.js'

after(() => db.$client.end())

test('an order is paid and then shipped', async () => {
  const run = db.transaction(async tx => {
    const order = await placeOrder(tx, 'ada')
    assert.deepEqual((await jobs.runEnqueued(tx)).map(job => job.name), ['pay', 'ship'])
    assert.equal(await tx.$count(shipments, eq(shipments.orderId, order.id)), 1)
    tx.rollback()
  })
  await assert.rejects(run, TransactionRollbackError)
})
