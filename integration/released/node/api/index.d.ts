export type { Database, Pool, Row } from './database.js';
export type { JetboxOptions, Logger } from './jetbox.js';
export { Jetbox } from './jetbox.js';
export type { EnqueueOptions, Job, JobContext, JobOptions, Next, TransactionContext } from './job.js';
export { Declined, JetboxError, Permanent, RetryAfter, Snooze } from './outcomes.js';
export type { EnqueuedJob } from './testing.js';
