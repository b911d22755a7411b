import assert from 'node:assert/strict'
import { test } from 'node:test'
import { jobs, placeOrder, pool } from './jobs.js'

test('an order is paid, and gets a receipt', async t => {
  const tx = await pool.connect()
  t.after(() => tx.release(true)) // closing the connection rolls back
  await tx.query('BEGIN')

  const order = await placeOrder(tx, 'test@example.com')
  assert.deepEqual((await jobs.enqueued(tx)).map(job => job.payload), [order])

  const ran = await jobs.runEnqueued(tx)
  assert.deepEqual(ran.map(job => job.name), ['pay', 'mail'])
  assert.equal((await tx.query('SELECT paid FROM orders WHERE id = $1', [order.id])).rows[0].paid, 1)
})
