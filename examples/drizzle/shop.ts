// Orders that are paid and then shipped, in the order in which each customer placed them.
import { drizzle as connect } from 'drizzle-orm/node-postgres'
import { integer, pgTable, serial, text } from 'drizzle-orm/pg-core'
import { Jetbox } from 'jetbox'
import { drizzle } from 'jetbox/drizzle'

export const orders = pgTable('orders', { id: serial().primaryKey(), customer: text().notNull() })
export const payments = pgTable('payment', { orderId: integer('order_id').notNull() })
export const shipments = pgTable('shipment', { orderId: integer('order_id').notNull() })
type Order = typeof orders.$inferSelect

export const db = connect(process.env.DATABASE_URL ?? '')
export const jobs = new Jetbox({ db: drizzle(db) })

const ship = jobs.transactional('ship', { ordered: true }, async (order: Order, { tx }) => {
  await tx.insert(shipments).values({ orderId: order.id })
})

const pay = jobs.transactional('pay', { ordered: true, next: ship }, async (order: Order, { tx }) => {
  await tx.insert(payments).values({ orderId: order.id })
  return order
})

export function placeOrder(on: Pick<typeof db, 'transaction'>, customer: string): Promise<Order> {
  return on.transaction(async tx => {
    const [order] = await tx.insert(orders).values({ customer }).returning()
    await pay.enqueue(tx, order, { key: customer })
    return order
  })
}
