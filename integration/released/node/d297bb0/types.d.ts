import type { Schema } from './schema.js';
export interface JobContext {
    id: string;
    name: string;
    key: string | undefined;
    headers: Record<string, string>;
    attempt: number;
    enqueuedAt?: Date | undefined;
    idempotencyKey: string;
    signal: AbortSignal;
    cursor: string | undefined;
    progress(percent: number, note?: string): void;
    saveCursor(cursor: string): void;
}
export interface TransactionContext<Tx> extends Omit<JobContext, 'cursor' | 'saveCursor'> {
    tx: Tx;
}
export interface Next<Payload> {
    readonly subject: string;
    readonly accepts?: (payload: Payload) => void;
}
export interface Rule {
    ordered?: boolean;
    skipDead?: boolean;
    fair?: boolean;
    limit?: {
        atOnce?: number;
        atOncePerKey?: number;
        perSecond?: number;
        perSecondPerKey?: number;
    };
}
export interface JobOptions<Result = unknown, Refusal = unknown> extends Rule {
    queue?: string;
    cron?: string;
    timeZone?: string;
    timeout?: string;
    giveUpAfter?: string;
    maxAttempts?: number;
    retryDelay?: string;
    maxRetryDelay?: string;
    next?: Next<Result>;
    onDeclined?: Next<Refusal>;
    onDead?: Next<{
        id: string;
        subject: string;
        payload: unknown;
        attempts: number;
        reason: string;
    }>;
}
export interface EnqueueOptions {
    onceKey?: string;
    id?: string;
    key?: string;
    runAt?: Date;
    expiresAt?: Date;
    uniqueKey?: string;
    wait?: string;
    longestWait?: string;
    headers?: Record<string, string>;
}
export interface ScheduleOptions extends Pick<EnqueueOptions, 'key' | 'headers'> {
    name: string;
    cron: string;
    timeZone?: string;
    overlap?: 'skip' | 'queue';
}
export interface Definition<Tx> {
    name: string;
    subject: string;
    options: JobOptions<never, never> & {
        schema?: Schema;
    };
    transactional: boolean;
    handler(payload: unknown, context: JobContext & {
        tx?: Tx;
    }): unknown;
}
export interface PreparedJob {
    readonly kind: {
        name: string;
        subject: string;
        options: {
            schema?: Schema;
        };
    };
    readonly payload: unknown;
    readonly options: EnqueueOptions;
}
