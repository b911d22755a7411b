// Ships each order exactly once, however often its message is delivered and this process is killed.
//
//   DATABASE_URL=postgres://shop:shop@localhost/shop NATS_URL=localhost:4222 node consumer.js
//
// schema.sql has its tables and its login. Run as many as you like. If Postgres or NATS is away for long, the process ends: have it restarted.
// It needs an external NATS server, so jetbox must run with the same NATS_URL.
import { AckPolicy, jetstream, jetstreamManager } from '@nats-io/jetstream'
import { connect, nanos } from '@nats-io/transport-node'
import pg from 'pg'
import { transaction } from './transaction.js'

const stream = 'JOBS'
const consumer = 'shipping'
const ackWait = process.env.ACK_WAIT_MS ?? 30_000 // after a crash its messages come again so much later

// ship is the effect. It uses the client of the transaction, and nothing else.
async function ship(client, order) {
  const { rowCount } = await client.query('UPDATE shop.stock SET units = units - 1 WHERE product = $1 AND units > 0', [order.product])
  if (rowCount === 0) throw new Error(`${order.product} is sold out`)
  await client.query('INSERT INTO shop.shipment (order_id, product) VALUES ($1, $2)', [order.id, order.product])
}

const header = (message, name) => message.headers?.get(name) || null

// Another publisher may give no ID. Its message is known by its place in the stream.
const id = message => header(message, 'Jetbox-Message-Id') ?? header(message, 'Nats-Msg-Id')
  ?? `${stream}/${message.seq}/${message.timestampNanos / 1_000_000n}`

// follow tells NATS, which would deliver the messages again otherwise, and people that they are at work. If somebody has cancelled one,
// their transaction ends. jetbox.progress also takes a percentage and a note.
async function follow(messages, session) {
  messages.forEach(m => m.working())
  const { rows } = await db.query(
    `SELECT jetbox.progress($1, id, subject) AS goes_on FROM unnest($2::text[], $3::text[]) AS m (id, subject)`,
    [consumer, messages.map(id), messages.map(m => m.subject)])
  if (session && rows.some(r => !r.goes_on)) await db.query('SELECT pg_terminate_backend($1)', [session])
}

// Messages share a transaction. If it fails, each gets its own.
async function consume(messages) {
  let session
  const busy = setInterval(() => follow(messages, session).catch(error => console.error(error.message)), Math.min(ackWait / 3, 1000))
  try {
    await transaction(db, async client => {
      session = client.processID
      const { rows } = await client.query(
        `SELECT jetbox.claim($1, id, subject, turn => turn) AS claimed
         FROM unnest($2::text[], $3::text[], $4::text[]) AS m (id, subject, turn)`,
        [consumer, messages.map(id), messages.map(m => m.subject), messages.map(m => header(m, 'Jetbox-Turn'))])
      for (const [i, { claimed }] of rows.entries()) if (claimed) await ship(client, messages[i].json())
    })
    messages.forEach(m => m.ack())
  } catch (error) {
    if (messages.length === 1) await fail(messages[0], error)
    else for (const message of messages) await consume([message])
  } finally {
    clearInterval(busy)
  }
}

async function fail(message, error) {
  const { rows: [{ retry_ms, dead }] } = await transaction(db, client => client.query('SELECT * FROM jetbox.fail($1, $2, $3, $4, $5, $6, max_attempts => 3)',
    [consumer, id(message), message.subject, error.message.replaceAll('\0', ''), message.data, JSON.stringify(Object.fromEntries(message.headers ?? []))]))
  if (dead) message.term(dead)
  else message.nak(retry_ms)
}

const db = new pg.Pool({ connectionString: process.env.DATABASE_URL })
db.on('error', error => console.error(error.message)) // Postgres has ended an idle connection, and the pool makes another
db.on('connect', client => client.on('error', () => {})) // a query that has lost its connection fails, too

// The NATS server inside jetbox up is replaced at each failover, and this process would keep waiting on the old one.
async function requireExternalNATS() {
  const { rows: [{ embedded }] } = await db.query('SELECT jetbox.nats_is_embedded() AS embedded')
  if (!embedded) return
  console.error('This consumer cannot use the NATS server inside jetbox up. Start an external NATS server, and set NATS_URL for jetbox and for this consumer.')
  process.exit(2)
}
await requireExternalNATS()
setInterval(() => requireExternalNATS().catch(error => console.error(error.message)), 60_000).unref()

const nats = await connect({ servers: process.env.NATS_URL })

// The relay compares what it published with the inbox of each consumer that it has seen lately.
const seen = () => transaction(db, client => client.query('SELECT jetbox.see_consumer($1, $2)', [stream, consumer]))
await seen()
setInterval(seen, 3_600_000).unref()

const { consumers } = await jetstreamManager(nats)
const config = { durable_name: consumer, filter_subject: 'jobs.order.placed', ack_policy: AckPolicy.Explicit, ack_wait: nanos(ackWait) }
await consumers.add(stream, config).catch(() => consumers.update(stream, consumer, config)) // it exists, with another ACK_WAIT_MS
const queue = await jetstream(nats).consumers.get(stream, consumer)

let messages, stopping = false
process.on('SIGTERM', async () => {
  stopping = true
  await nats.flush() // receives the messages that are already on their way; NATS would redeliver them only after ackWait
  messages?.stop()
})
while (!stopping) {
  messages = await queue.fetch({ max_messages: 200 })
  const batch = []
  for await (const message of messages) {
    if (stopping) message.nak() // another process takes what this one has not begun
    else if (batch.push(message) && messages.getPending() === 0) await consume(batch.splice(0)) // all that has come so far
  }
  batch.forEach(message => message.nak())
}
await nats.drain()
await db.end()
