import { type Kysely, type Transaction } from 'kysely';
import type { Database, Pool } from './database.js';
/** The adapter for Kysely. Pass the dialect's pool too, because Kysely does not expose it. */
export declare function kysely<Schema>(db: Kysely<Schema>, pool?: Pool): Database<Transaction<Schema>, Kysely<Schema>>;
