import type { Database, Row } from './database.js';
import { JetboxError } from './outcomes.js';
export interface Driver<Tx extends Db, Db = Tx> extends Database<Tx, Db> {
    root?: Db;
    methods?: string[];
    revokesTx?: boolean;
    confirmsCommit?: boolean;
    pipelined?<Result>(first: string, work: Work<Tx, Result>): Promise<Result>;
    guarded?<Result>(first: string, work: (tx: Tx, guard: Shortcut) => Promise<Result>): Promise<Result>;
    adopt?<Result>(open: Open<Tx>, work: (tx: Tx) => Promise<Result>): Promise<Result>;
    bypassed?(): string | undefined;
}
export type Open<Tx> = <Result>(work: (tx: Tx) => Promise<Result>) => Promise<Result>;
export interface Shortcut {
    firstRows: Row[] | undefined;
    client: {
        query(sql: string): Promise<unknown>;
    };
}
export type Finish = (sql: string) => Promise<unknown>;
export type Work<Tx, Result> = (tx: Tx, first: Row[], finish?: Finish) => Promise<Result>;
export declare const [noTransaction, failedTransaction]: [string, string];
export declare function endedError(): JetboxError;
export declare function abortedError(): JetboxError;
export declare const sharedClient = "concurrent transactions cannot share a single client: give your database library a pool";
export declare function transact<Tx, Result>(driver: Driver<Tx, unknown>, first: string, work: Work<Tx, Result>): Promise<Result>;
export declare function ask<Tx>(driver: Driver<Tx, unknown>, sql: string, params?: string[]): Promise<Row[]>;
export declare function statusOf<Tx>(driver: Driver<Tx, unknown>, xid: string): Promise<string | null | undefined>;
export declare function confirmCommit<Tx>(driver: Driver<Tx, unknown>, xid: string): Promise<void>;
export declare function hasCommitted<Tx>(driver: Driver<Tx, unknown>, xid: string): Promise<boolean>;
export declare const loadedImplicitLibrary: () => string | undefined;
export declare function adapter<Tx extends Db, Db>(given: Driver<Tx, Db>): Database<Tx, Db>;
export declare function driverOf<Tx>(database: Database<Tx, unknown>): Driver<Tx, unknown>;
