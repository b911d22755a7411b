import { type Database } from './database.js';
import { type Definition } from './job.js';
/** A job that the current transaction has enqueued. */
export interface EnqueuedJob {
    id: string;
    name: string;
    payload: unknown;
    key: string | undefined;
    headers: Record<string, string>;
    runAt: Date | undefined;
}
/** Runs jobs inside the transaction that has enqueued them, without a daemon. */
export declare class TestRunner<Tx extends Db, Db> {
    constructor(database: Database<Tx, Db>, jobs: Map<string, Definition<Tx>>);
    enqueued(tx: Tx): Promise<EnqueuedJob[]>;
    runEnqueued(tx: Tx, until?: Date): Promise<EnqueuedJob[]>;
}
