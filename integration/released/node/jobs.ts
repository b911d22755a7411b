import { Jetbox, Permanent } from 'jetbox'
import { postgres } from 'jetbox/pg'
import pg from 'pg'

export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL })
export const db = postgres(pool)
export const jobs = new Jetbox({ db })

type Order = { id: number; email: string }

// This job runs at least once. If it throws, it is retried for a day.
const mail = jobs.job('mail', async (order: Order, { idempotencyKey }) => {
  if (!order.email.includes('@')) throw new Permanent('the address is invalid')
  console.log(`sending a receipt to ${order.email}`, idempotencyKey)
})

// This job's changes are committed exactly once. Its result is the payload of the next job.
const pay = jobs.transactional('pay', { next: mail }, async (order: Order, { tx }) => {
  await tx.query('UPDATE orders SET paid = paid + 1 WHERE id = $1', [order.id])
  return order
})

export async function placeOrder(tx: pg.PoolClient, email: string): Promise<Order> {
  const { rows } = await tx.query('INSERT INTO orders (email) VALUES ($1) RETURNING id, email', [email])
  await pay.enqueue(tx, rows[0]) // the job exists only if tx commits
  return rows[0]
}
