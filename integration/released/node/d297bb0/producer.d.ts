import { type Database } from './database.js';
import { type Middleware } from './middleware.js';
import type { PreparedJob, ScheduleOptions } from './types.js';
export interface Batch {
    id: string;
    total: number;
    done: number;
    dead: number;
    cancelled: number;
    expired: number;
}
export declare const finishedBatch: (id: string, total: number) => Batch;
export declare const toJSON: (value: unknown) => string;
export declare const enqueueSQL = "SELECT array_to_string(ARRAY (SELECT jetbox.enqueue_many($1::text::json)), ',') AS ids";
export declare const expiryHeader = "Job-Expires-At";
export declare class Producer<Db> {
    constructor(database: Pick<Database<Db>, 'query' | 'pool'>, middleware: Pick<Middleware, 'enqueue'>[]);
    enqueue(tx: Db, jobs: readonly PreparedJob[]): Promise<string[]>;
    after(tx: Db, ids: readonly string[], job: PreparedJob): Promise<string[]>;
    every(tx: Db, job: PreparedJob, options: ScheduleOptions): Promise<void>;
}
