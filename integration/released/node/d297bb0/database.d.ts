import { type Pool, type Source } from './source.js';
export type Row = Record<string, string | null>;
export interface Database<Tx extends Db, Db = Tx> {
    pool?: Pool | undefined;
    query(db: Db, sql: string, params: (string | null)[]): Promise<Row[]>;
    transaction<Result>(work: (tx: Tx) => Promise<Result>): Promise<Result>;
    commitWith?(tx: Tx, sql: string, params: string[]): Promise<void>;
    hasEnded?(tx: Tx): boolean;
}
export declare function sourceOf<Tx>(database: Database<Tx, unknown>): Promise<Source>;
export declare function query<Db>(database: Pick<Database<Db>, 'query'>, db: Db, sql: string, params?: (string | null)[], role?: string): Promise<Row[]>;
