export type Row = Record<string, string | null>;
export interface Pool {
    options: {
        connectionString?: string | undefined;
        max?: number | undefined;
    };
    on(event: 'error', listener: (error: Error) => void): unknown;
    on(event: 'acquire', listener: (client: {
        on(event: 'error', listener: () => void): unknown;
    }) => void): unknown;
}
export interface Database<Tx extends Db, Db = Tx> {
    pool?: Pool | undefined;
    query(db: Db, sql: string, params: (string | null)[]): Promise<Row[]>;
    transaction<Result>(work: (tx: Tx) => Promise<Result>): Promise<Result>;
    commitWith?(tx: Tx, sql: string, params: string[]): Promise<void>;
    hasEnded?(tx: Tx): boolean;
}
export declare function query<Db>(database: Pick<Database<Db>, 'query'>, db: Db, sql: string, params?: (string | null)[], role?: string): Promise<Row[]>;
