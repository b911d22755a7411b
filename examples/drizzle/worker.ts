import { jobs } from './shop.js'

await jobs.run()
process.exit()
