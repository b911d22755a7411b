import { db, placeOrder, pool } from './jobs.js'

await db.transaction(tx => placeOrder(tx, 'ada@example.com'))
await pool.end()
