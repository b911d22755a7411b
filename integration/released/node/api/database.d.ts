/** A row of one of jetbox's queries, which cast every column to text. */
export type Row = Record<string, string | null>;
/** The parts of a node-postgres pool that the worker uses. */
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
/** An adapter for a driver or ORM. Handlers receive a `Tx`, and jobs can be enqueued with any `Db`. */
export interface Database<Tx extends Db, Db = Tx> {
    /** The source of the default URL and concurrency. */
    pool?: Pool | undefined;
    /** Runs a statement in which the placeholders $1, $2, … occur once each, in that order. */
    query(db: Db, sql: string, params: (string | null)[]): Promise<Row[]>;
    /** Runs work in a READ COMMITTED transaction, which is committed unless work throws. */
    transaction<Result>(work: (tx: Tx) => Promise<Result>): Promise<Result>;
    /** Runs a transaction's last statement and commits in one round trip. The parameters may appear in Postgres's log. */
    commitWith?(tx: Tx, sql: string, params: string[]): Promise<void>;
    /** Reports whether work has ended the transaction with a COMMIT or ROLLBACK of its own. */
    hasEnded?(tx: Tx): boolean;
}
/** Returns the SQLSTATE of an error from Postgres, which an ORM may have wrapped. */
export declare function sqlState(error: unknown): string | undefined;
/** Runs one of jetbox's statements, and explains the error if the schema is missing. */
export declare function query<Db>(database: Pick<Database<Db>, 'query'>, db: Db, sql: string, params?: (string | null)[]): Promise<Row[]>;
/** Keeps node-postgres from ending the process when Postgres closes a connection. */
export declare function surviveDisconnects(pool: Pool, warn: (message: string) => void): void;
