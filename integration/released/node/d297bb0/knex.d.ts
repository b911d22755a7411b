import type { Knex } from 'knex';
import type { Database } from './database.js';
export declare function knex(db: Knex): Database<Knex.Transaction, Knex>;
