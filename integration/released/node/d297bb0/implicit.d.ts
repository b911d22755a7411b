import type { Database } from './database.js';
import { type Open } from './driver.js';
export declare function openedBy<Tx extends Db, Db>(db: Database<Tx, Db>, open: Open<Tx>): Database<Tx, Db>;
