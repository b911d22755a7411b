import type { ClientBase, Pool, PoolClient } from 'pg';
import type { Database } from './database.js';
/** The adapter for node-postgres. Handlers receive a client that is in a transaction. */
export declare function postgres(pool: Pool): Database<PoolClient, ClientBase | Pool>;
