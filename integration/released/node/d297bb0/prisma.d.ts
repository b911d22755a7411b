import type { Database } from './database.js';
export interface Executor {
    $queryRawUnsafe(query: string, ...values: unknown[]): PromiseLike<unknown>;
}
interface Prisma<Tx> extends Executor {
    $transaction<Result>(work: (tx: Tx) => Promise<Result>, options?: typeof settings): Promise<Result>;
}
declare const settings: {
    readonly isolationLevel: 'ReadCommitted';
    readonly maxWait: number;
    readonly timeout: number;
};
export declare function prisma<Tx extends Executor>(client: Prisma<Tx>): Database<Tx, Executor>;
export {};
