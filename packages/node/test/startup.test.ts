import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { type AddressInfo, connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { pipeline } from 'node:stream'
import { after, type TestContext, test } from 'node:test'
import tls from 'node:tls'
import { Jetbox } from 'jetbox'
import { postgres } from 'jetbox/pg'
import pg from 'pg'
import { open } from './adapters.js'
import { databaseURL, logger } from './support.js'

const direct = new URL(databaseURL)
const fields = { user: direct.username, password: direct.password, database: direct.pathname.slice(1) }
const pool = new pg.Pool({ connectionString: databaseURL })
after(() => pool.end())
const db = postgres(pool)

const request = 'req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost'
execFileSync('openssl', `${request} -keyout key.pem -out cert.pem`.split(' '), { stdio: 'pipe' })
const [key, cert] = [readFileSync('key.pem'), readFileSync('cert.pem')]

/** Puts Postgres behind a self-signed certificate for localhost, and returns the port. */
async function secured(t: TestContext, requestCert = false): Promise<number> {
  const secure = tls.createServer({ key, cert, ca: cert, requestCert }, socket => {
    pipeline(socket, connect(Number(direct.port), direct.hostname), socket, () => socket.destroy())
  })
  const server = createServer(socket => {
    socket.on('error', () => socket.destroy())
    socket.once('data', () => {
      socket.write('S')
      secure.emit('connection', socket)
    })
  })
  t.after(() => server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return (server.address() as AddressInfo).port
}

const succeed = async (...attempts: Promise<unknown>[]): Promise<boolean[]> =>
  (await Promise.allSettled(attempts)).map(({ status }) => status === 'fulfilled')

for (const [library, host, parameters, connects] of [
  ['pg', 'localhost', 'ssl=true', false],
  ['pg', 'localhost', 'sslmode=require', false],
  ['pg', 'localhost', 'sslmode=no-verify', true],
  ['pg', 'localhost', 'sslrootcert=cert.pem', true],
  ['pg', '127.0.0.1', 'sslrootcert=cert.pem&sslmode=verify-ca&uselibpqcompat=true', true],
  ['pg', 'localhost', 'sslmode=require&uselibpqcompat=true', true],
  ['prisma7', 'localhost', 'sslmode=no-verify&schema=public', true],
  ['prisma7', 'localhost', 'sslmode=verify-full', false],
  ['knex', 'localhost', 'sslmode=verify-full', false],
  ['sequelize', 'localhost', 'sslmode=verify-full', false],
  ['drizzle-postgres3', 'localhost', 'sslmode=require', true],
  ['drizzle-postgres4', 'localhost', 'sslmode=verify-full', false],
] as const) {
  test(`${parameters} means to the daemon what it means to ${library}`, async t => {
    const url = Object.assign(new URL(direct), { host: `${host}:${await secured(t)}`, search: parameters })
    const { db, root, close } = await open(library, 1, url.href)
    t.after(close)
    assert.deepEqual(await succeed(db.query(root, 'SELECT 1', []), new Jetbox({ db, logger }).migrate()), [
      connects,
      connects,
    ])
  })
}

test("the daemon presents the pool's certificate, checks the host name, and leaves no key behind", async t => {
  const port = await secured(t, true)
  const migrate = (host: string, ssl: tls.ConnectionOptions): Promise<void> =>
    new Jetbox({ db: postgres(new pg.Pool({ ...fields, host, port, ssl })), logger }).migrate()
  const outcomes = await succeed(
    migrate('localhost', { ca: [cert], cert, key }),
    migrate('127.0.0.1', { ca: cert, cert, key }),
  )
  assert.deepEqual(outcomes, [true, false])
  assert.deepEqual(
    readdirSync(tmpdir()).filter(name => name.startsWith('jetbox-tls-')),
    [],
  )
})

test('a setting that cannot be passed on is refused, unless there is a url', async () => {
  const settings = {
    password: { password: () => '' },
    'ssl.crl': { ssl: { crl: '' } },
    'ssl.checkServerIdentity': { ssl: { checkServerIdentity: () => undefined } },
  }
  for (const [name, setting] of Object.entries(settings)) {
    const db = postgres(new pg.Pool({ ...fields, host: direct.hostname, port: Number(direct.port), ...setting }))
    await assert.rejects(new Jetbox({ db, logger }).migrate(), new RegExp(`"${name}".*pass url`))
    await new Jetbox({ db, logger, url: databaseURL }).migrate()
  }
})

test("a worker refuses a url that is not the pool's database", async t => {
  const other = new pg.Pool({ connectionString: Object.assign(new URL(direct), { pathname: 'postgres' }).href })
  t.after(() => other.end())
  const jobs = new Jetbox({ db: postgres(other), logger, url: databaseURL })
  jobs.job('mail', () => {})
  await assert.rejects(jobs.run(), { name: 'JetboxError', message: new RegExp(fields.database) })
})

test('mistakes in the options are reported under their own names', async () => {
  for (const [groups, options, message] of [
    [{}, { retryDelay: '2h', maxRetryDelay: '1h' }, /maxRetryDelay/],
    [{ orders: { ordered: true } }, {}, /the group orders has no jobs/],
    [{ order: { ordered: true } }, { limit: { atOnce: 1 } }, /order\.pay belongs to the group order/],
  ] as const) {
    const jobs = new Jetbox({ db, logger, groups })
    jobs.job('order.pay', options, () => {})
    await assert.rejects(jobs.run(), message)
  }
})

test('a worker can be stopped while it is starting', async () => {
  const jobs = new Jetbox({ db, logger })
  const listeners = process.listenerCount('SIGTERM')
  await Promise.all([jobs.run(), jobs.stop()])
  assert.equal(process.listenerCount('SIGTERM'), listeners)
})

test("the daemon gets the pool's options, and the concurrency of the queues that it runs", async t => {
  writeFileSync('recorder', '#!/bin/sh\nhead -n 1 >greeting; printf %s "$DATABASE_URL" >settings\n', { mode: 0o755 })
  const { JETBOX_BINARY } = process.env
  process.env.JETBOX_BINARY = './recorder'
  t.after(() => Object.assign(process.env, { JETBOX_BINARY }))
  const own = new pg.Pool({ connectionString: `${databaseURL}&pool_max_conns=3`, options: '-c work_mem=5MB' })
  t.after(() => own.end())
  for (const [JETBOX_QUEUES, calls] of [
    ['', 2],
    ['bulk', 8],
    ['bulk,default', 4],
  ] as const) {
    const jobs = new Jetbox({ db: postgres(own), env: { JETBOX_QUEUES } })
    for (const queue of ['bulk', 'mail', undefined]) jobs.job(`in-${queue}`, { queue }, () => {})
    await jobs.run()
    assert.equal(JSON.parse(readFileSync('greeting', 'utf8')).config.worker.queues.bulk.calls, calls)
  }
  assert.match(readFileSync('settings', 'utf8'), /pool_max_conns='3'.* options='-c work_mem=5MB'/)
})
