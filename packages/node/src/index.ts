export type { Database, Pool, Row } from './database.js'
export type { JetboxOptions, Logger } from './jetbox.js'
export { Jetbox } from './jetbox.js'
export type {
  EnqueueOptions,
  Job,
  JobContext,
  JobOptions,
  Next,
  Rule,
  ScheduleOptions,
  TransactionContext,
} from './job.js'
export type { Middleware, OutgoingJob } from './middleware.js'
export { Declined, JetboxError, Permanent, RetryAfter, Snooze } from './outcomes.js'
export type { Batch, PreparedJob } from './producer.js'
export type { Schema } from './schema.js'
export type { JobState, JobStatus, WaitOptions } from './status.js'
export type { EnqueuedJob } from './testing.js'
