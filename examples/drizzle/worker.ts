import { db, jobs } from './shop.js'

await jobs.run()
await db.$client.end()
