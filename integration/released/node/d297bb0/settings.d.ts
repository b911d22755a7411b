import type { Config } from './config.js';
import type { Database } from './database.js';
import type { Logger, NestLogger } from './logger.js';
import type { JobContext, Rule } from './types.js';
interface CommonOptions<Tx extends Db, Db> {
    db: Database<Tx, Db>;
    url?: string;
    concurrency?: number | Record<string, number>;
    groups?: Record<string, Rule>;
    dashboard?: string;
    onError?(error: unknown, job: JobContext): unknown;
    config?: Config;
    env?: Record<string, string>;
}
export interface JetboxOptions<Tx extends Db, Db> extends CommonOptions<Tx, Db> {
    logger?: Logger;
}
export interface ConstructorOptions<Tx extends Db, Db> extends CommonOptions<Tx, Db> {
    logger?: Logger | NestLogger;
}
export {};
