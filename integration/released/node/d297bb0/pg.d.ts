import type { ClientBase, Pool, PoolClient } from 'pg';
import type { Database } from './database.js';
export declare function postgres(pool: Pool): Database<PoolClient, ClientBase | Pool>;
