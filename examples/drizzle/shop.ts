// Orders that are paid and then shipped, in the order in which each customer placed them.
import type { NodePgQueryResultHKT } from 'drizzle-orm/node-postgres'
import { bigint, bigserial, type PgDatabase, pgSchema, text } from 'drizzle-orm/pg-core'
import { answer, enqueue } from './jetbox.js'

/** A database or a transaction. */
export type Db = PgDatabase<NodePgQueryResultHKT>
export type Order = { id: number }

const shop = pgSchema('shop')
const id = () => bigserial('id', { mode: 'number' }).primaryKey()
const orderId = () => bigint('order_id', { mode: 'number' }).notNull()

export const orders = shop.table('orders', { id: id(), customer: text('customer').notNull() })
export const payments = shop.table('payment', { id: id(), orderId: orderId() })
export const shipments = shop.table('shipment', { id: id(), orderId: orderId() })

export function placeOrder(db: Db, customer: string): Promise<Order> {
  return db.transaction(async tx => {
    const [order] = await tx.insert(orders).values({ customer }).returning({ id: orders.id })
    await enqueue(tx, 'jobs.pay', order, customer)
    return order
  })
}

export function pay(db: Db, jobId: string, order: Order): Promise<void> {
  return db.transaction(async tx => {
    await answer(tx, jobId, order) // the result becomes the payload of jobs.ship
    await tx.insert(payments).values({ orderId: order.id })
  })
}

export function ship(db: Db, jobId: string, order: Order): Promise<void> {
  return db.transaction(async tx => {
    await answer(tx, jobId)
    await tx.insert(shipments).values({ orderId: order.id })
  })
}
