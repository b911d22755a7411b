// This file is only compiled. It checks which mistakes the types catch, and that handlers get the ORM's own types.
import { drizzle as connect } from 'drizzle-orm/node-postgres'
import { integer, pgTable } from 'drizzle-orm/pg-core'
import { Declined, Jetbox } from 'jetbox'
import { drizzle } from 'jetbox/drizzle'
import { kysely } from 'jetbox/kysely'
import type { Kysely } from 'kysely'

const orders = pgTable('orders', { id: integer() })
const db = connect('', { schema: { orders } })
const jobs = new Jetbox({ db: drizzle(db) })

const mail = jobs.job('mail', (order: { id: number }) => order.id)
jobs.transactional('book', { next: mail }, async (id: number, { tx }) => {
  await tx.query.orders.findFirst()
  // @ts-expect-error: the column is a number
  await tx.insert(orders).values({ id: 'one' })
  await mail.enqueue(tx, { id })
  return id > 0 ? { id } : new Declined('no such order')
})

// @ts-expect-error: the payload has the wrong type
await mail.enqueue(db, { id: 'one' })
// @ts-expect-error: the result is not the payload of the next step
jobs.job('wrong', { next: mail }, () => ({ id: 'one' }))
// @ts-expect-error: the handler returns nothing for the next step
jobs.job('silent', { next: mail }, async () => {})
// @ts-expect-error: only transactional jobs have a transaction
jobs.job('plain', (_: null, { tx }) => tx)

declare const other: Kysely<{ orders: { id: number } }>
new Jetbox({ db: kysely(other) }).transactional('book', async (id: number, { tx }) => {
  await tx.insertInto('orders').values({ id }).execute()
  // @ts-expect-error: there is no such table
  tx.insertInto('other')
})
