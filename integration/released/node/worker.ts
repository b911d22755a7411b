import { jobs } from './jobs.js'

await jobs.run() // until SIGINT or SIGTERM
process.exit() // also stops handlers still running after the shutdown
