import { type Database } from './database.js';
import type { Middleware } from './middleware.js';
import type { Definition } from './types.js';
export interface EnqueuedJob {
    id: string;
    name: string;
    payload: unknown;
    key: string | undefined;
    headers: Record<string, string>;
    runAt: Date | undefined;
}
export declare class TestRunner<Tx extends Db, Db> {
    changes: number;
    constructor(database: Database<Tx, Db>, jobs: Map<string, Definition<Tx>>, middleware: Middleware<Tx>[]);
    enqueued(tx: Tx): Promise<EnqueuedJob[]>;
    runEnqueued(tx: Tx, until?: Date): Promise<EnqueuedJob[]>;
}
