// This file is only compiled. It checks which mistakes the types catch, and that handlers get the ORM's own types.
import { drizzle as connect } from 'drizzle-orm/node-postgres'
import { integer, pgTable } from 'drizzle-orm/pg-core'
import { type Batch, Declined, Jetbox } from 'jetbox'
import { drizzle } from 'jetbox/drizzle'
import { knex } from 'jetbox/knex'
import { kysely } from 'jetbox/kysely'
import { prisma } from 'jetbox/prisma'
import { sequelize } from 'jetbox/sequelize'
import { typeorm } from 'jetbox/typeorm'
import type { Knex } from 'knex'
import type { Kysely } from 'kysely'
import type { Sequelize } from 'sequelize'
import type { DataSource } from 'typeorm'
import { z } from 'zod'
import type { PrismaClient } from './generated/client.js'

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

declare const orm: { prisma: PrismaClient; knex: Knex; sequelize: Sequelize; typeorm: DataSource }
const note = new Jetbox({ db: prisma(orm.prisma) }).transactional('note', async (n: number, { tx }) => {
  await tx.effect.create({ data: { step: 'note', n } })
  // @ts-expect-error: the step is missing
  await tx.effect.create({ data: { n } })
})
await orm.prisma.$transaction(tx => note.enqueue(tx, 1))
new Jetbox({ db: knex(orm.knex) }).transactional('note', (_, { tx }) => tx.isCompleted())
new Jetbox({ db: sequelize(orm.sequelize) }).transactional('note', (_, { tx }) => tx.afterCommit(() => {}))
new Jetbox({ db: typeorm(orm.typeorm) }).transactional('note', (_, { tx }) => tx.getRepository('effect').count())

const schema = z.object({ at: z.string().transform(text => new Date(text)) })
const remind = jobs.job('remind', { schema, next: mail }, ({ at }) => ({ id: at.getTime() }))
await jobs.enqueueMany(db, [remind.prepare({ at: '2099-01-01' }), mail.prepare({ id: 1 })])
// @ts-expect-error: enqueue takes the input of the schema
remind.prepare({ at: new Date() })
// @ts-expect-error: the handler takes the output of the schema
jobs.job('raw', { schema }, ({ at }: { at: string }) => at)

const report = jobs.job('report', ({ month, batch }: { month: string; batch: Batch }) => [month, batch.dead])
await report.enqueueAfter(db, [], { month: 'May' })
// @ts-expect-error: the month is missing
await report.enqueueAfter(db, [], {})

const resize = jobs.declare<{ id: number }>('resize', { queue: 'images' })
// @ts-expect-error: the payload has the wrong type
await resize.enqueue(db, { id: 'one' })
jobs.transactional(resize, { next: mail }, ({ id }, { tx }) => tx.query.orders.findFirst().then(() => ({ id })))
// @ts-expect-error: the handler does not take the declared payload
jobs.job(resize, (payload: { name: string }) => payload)
const due = jobs.declare('due', { schema })
await due.enqueue(db, { at: '2099-01-01' })
jobs.job(due, ({ at }) => at.getTime())
// @ts-expect-error: the handler takes the output of the schema
jobs.job(due, ({ at }: { at: string }) => at)
