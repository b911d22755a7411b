// Jest runs the compiled form of this file with its default settings.
import { expect, jest, test } from '@jest/globals'
import { Module } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { DataSource } from 'typeorm'
import { Jobs, Orders } from './orders.cjs'

test.each(['drizzle', 'knex', 'kysely', 'prisma', 'sequelize', 'typeorm'])('jetbox/%s loads from CommonJS', name => {
  expect(typeof require(`jetbox/${name}`)[name]).toBe('function')
})

test('a NestJS application runs the jobs of its providers', async () => {
  const dataSource = await new DataSource({ type: 'postgres', url: process.env.DATABASE_URL }).initialize()
  await dataSource.query('CREATE TABLE orders (id int PRIMARY KEY, paid int); INSERT INTO orders VALUES (7, 0)')
  @Module({ providers: [{ provide: DataSource, useValue: dataSource }, Jobs, Orders] })
  class Shop {}
  process.env.RUN_JOBS = 'yes'
  const app = await NestFactory.createApplicationContext(Shop)
  try {
    const id = await dataSource.transaction(tx => app.get(Orders).pay.enqueue(tx, { id: 7 }))
    expect((await app.get(Jobs).waitFor(dataSource, id, { timeout: '2m' })).state).toBe('done')
    expect(await dataSource.query('SELECT paid FROM orders')).toEqual([{ paid: 1 }])
  } finally {
    await app.close()
    await dataSource.destroy()
  }
}, 300_000)

test('a NestJS application exits if its jetbox process dies', async () => {
  const dataSource = await new DataSource({ type: 'postgres', url: process.env.DATABASE_URL }).initialize()
  Object.assign(process.env, { RUN_JOBS: 'yes', JETBOX_BINARY: 'false' })
  const logged = jest.spyOn(console, 'error').mockImplementation(() => {})
  const exited = new Promise(resolve => jest.spyOn(process, 'exit').mockImplementation(resolve as () => never))
  new Jobs(dataSource).onApplicationBootstrap()
  expect(await exited.finally(() => dataSource.destroy())).toBe(1)
  expect(String(logged.mock.calls[0])).toMatch(/the jetbox process exited/)
}, 300_000)
