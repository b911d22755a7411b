// The shop's routes. With a web framework, pass the raw request body to verify, not the parsed JSON.
import { createServer, type IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'
import { drizzle } from 'drizzle-orm/node-postgres'
import { WebhookVerificationError } from 'standardwebhooks'
import { verify } from './jetbox.js'
import { type Order, pay, placeOrder, ship } from './shop.js'

const { DATABASE_URL, JOBS_SECRET, PORT = '8000' } = process.env
if (!DATABASE_URL || !JOBS_SECRET) throw new Error('set DATABASE_URL and JOBS_SECRET')
const db = drizzle(DATABASE_URL)
// Without these listeners, node-postgres ends the process when Postgres closes a connection.
db.$client.on('error', error => console.error(error.message))
db.$client.on('connect', client => client.on('error', error => console.error(error.message)))
const secret = JOBS_SECRET
const handlers = new Map([['/jobs/pay', pay], ['/jobs/ship', ship]])

async function route(request: IncomingMessage): Promise<number> {
  const body = await text(request)
  if (request.url === '/orders') {
    await placeOrder(db, JSON.parse(body).customer)
    return 201
  }
  const handler = handlers.get(request.url ?? '')
  if (!handler) return 404
  const job = verify<Order>(secret, request.headers, body)
  await handler(db, job.id, job.payload)
  return 204
}

createServer(async (request, response) => {
  try {
    response.statusCode = await route(request)
  } catch (error) {
    console.error(error)
    response.statusCode = error instanceof WebhookVerificationError ? 401 : 500
  }
  response.end()
}).listen(Number(PORT), '127.0.0.1')
