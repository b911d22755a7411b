import { type Kysely, type Transaction } from 'kysely';
import type { Database, Pool } from './database.js';
export declare function kysely<Schema>(db: Kysely<Schema>, pool?: Pool): Database<Transaction<Schema>, Kysely<Schema>>;
