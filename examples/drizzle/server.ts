import { createServer } from 'node:http'
import { json } from 'node:stream/consumers'
import { db, placeOrder } from './shop.js'

createServer(async (request, response) => {
  try {
    const { customer } = (await json(request)) as { customer: string }
    const order = await placeOrder(db, customer)
    response.writeHead(201).end(JSON.stringify(order))
  } catch (error) {
    console.error(error)
    response.writeHead(500).end()
  }
}).listen(Number(process.env.PORT ?? 8000), '127.0.0.1')
