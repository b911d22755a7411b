import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { drizzle as connect } from 'drizzle-orm/postgres-js'
import { type Database, Jetbox } from 'jetbox'
import { drizzle } from 'jetbox/drizzle'
import { knex } from 'jetbox/knex'
import { postgres } from 'jetbox/pg'
import { sequelize } from 'jetbox/sequelize'
import openKnex from 'knex'
import pg from 'pg'
import postgresJs from 'postgres'
import { Sequelize } from 'sequelize'
import { databaseURL, logger, patiently } from './support.js'

delete process.env.DATABASE_URL // the daemon must get its password from the function

const { hostname: host, port, pathname } = new URL(databaseURL)
const user = `rotated_${randomUUID().slice(0, 8)}`
const fields = { host, port: Number(port), user, database: pathname.slice(1) }
const directories = (): string[] => readdirSync(tmpdir()).filter(name => name.startsWith('jetbox-tls-'))

test('the password can come from a function', async t => {
  const admin = new pg.Pool({ connectionString: databaseURL })
  let token = ''
  async function rotate(): Promise<void> {
    token = `${randomUUID()}/?a=%2F' \\`
    await admin.query(`ALTER ROLE ${user} PASSWORD ${pg.escapeLiteral(token)}`)
  }
  await admin.query(`CREATE ROLE ${user} LOGIN SUPERUSER`)
  t.after(() => admin.query(`DROP OWNED BY ${user}; DROP ROLE ${user}`).finally(() => admin.end()))
  await rotate()

  const password = async (): Promise<string> => token
  const hooks = { beforeConnect: async (config: object) => void Object.assign(config, { password: await password() }) }
  const adapters: Record<string, Database<unknown>> = {
    'postgres.js': drizzle(connect(postgresJs({ ...fields, password }))),
    Knex: knex(openKnex({ client: 'pg', connection: async () => ({ ...fields, password: await password() }) })),
    Sequelize: sequelize(new Sequelize({ ...fields, username: user, dialect: 'postgres', hooks })),
  }
  for (const [name, db] of Object.entries(adapters))
    await t.test(`with ${name}`, () => assert.doesNotReject(new Jetbox({ db, logger }).migrate()))

  await t.test('and a call that hangs is repeated after a warning', async () => {
    const warnings: string[] = []
    const hangsOnce = (): Promise<string> => (warnings.length > 0 ? password() : new Promise(() => {}))
    const db = postgres(new pg.Pool({ ...fields, password: hangsOnce }))
    await new Jetbox({ db, logger: { ...logger, warn: message => warnings.push(message) } }).migrate()
    assert.match(warnings.join(), /new database password.*within 10 seconds/)
  })

  await t.test('and jobs keep running after it has changed', async t => {
    const pool = new pg.Pool({ ...fields, password })
    const jobs = new Jetbox({ db: postgres(pool), logger: { ...logger, warn() {}, error() {} } })
    const book = jobs.transactional('book', () => {})
    const running = jobs.run()
    t.after(() => jobs.stop().finally(() => pool.end()))
    const runOne = async (): Promise<unknown> =>
      (await jobs.waitFor(admin, await book.enqueue(admin, null), patiently)).state
    assert.equal(await runOne(), 'done')

    await rotate()
    const file = join(tmpdir(), directories()[0] ?? '', 'url')
    while (!readFileSync(file, 'utf8').includes(token.slice(0, 36))) await sleep(100)
    assert.equal(statSync(file).mode & 0o777, 0o600)
    await admin.query('SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1', [user])
    assert.equal(await runOne(), 'done')
    await Promise.all([running, jobs.stop()])
    assert.deepEqual(directories(), [])
  })
})
