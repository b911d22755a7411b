import type { Sequelize, Transaction } from 'sequelize';
import type { Database } from './database.js';
export declare function sequelize(db: Sequelize): Database<Transaction, Transaction | Sequelize>;
