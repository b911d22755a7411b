import { type Kysely, type Transaction } from 'kysely';
import type { Database } from './database.js';
import type { Pool } from './source.js';
export declare function kysely<Schema>(db: Kysely<Schema>, pool?: Pool): Database<Transaction<Schema>, Kysely<Schema>>;
