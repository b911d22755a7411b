import { type SQL } from 'drizzle-orm';
import type { Database } from './database.js';
export interface Executor {
    execute(query: SQL): PromiseLike<unknown>;
}
interface Drizzle<Tx> extends Executor {
    $client?: object;
    transaction<Result>(work: (tx: Tx) => Promise<Result>, config: {
        isolationLevel: 'read committed';
    }): Promise<Result>;
}
export declare function drizzle<Tx extends Executor>(db: Drizzle<Tx>): Database<Tx, Executor>;
export {};
