import type { DataSource, EntityManager, QueryRunner } from 'typeorm';
import type { Database } from './database.js';
export type Executor = EntityManager | DataSource | QueryRunner;
export declare function typeorm(dataSource: DataSource): Database<EntityManager, Executor>;
