import type { Producer } from './producer.js';
import type { EnqueueOptions, Next, PreparedJob, ScheduleOptions } from './types.js';
export declare class Job<Payload, Db> implements Next<Payload> {
    readonly accepts?: (payload: Payload) => void;
    readonly subject: string;
    constructor(kind: PreparedJob['kind'], producer: Producer<Db>);
    enqueue(tx: Db, payload: Payload, options?: EnqueueOptions): Promise<string>;
    prepare(payload: Payload, options?: EnqueueOptions): PreparedJob;
    enqueueAfter(tx: Db, ids: readonly string[], payload: Omit<Payload, 'batch'>, options?: Pick<EnqueueOptions, 'key' | 'headers' | 'expiresAt'>): Promise<string>;
    schedule(tx: Db, payload: Payload, options: ScheduleOptions): Promise<void>;
}
export interface DeclaredJob<Input, Db, Payload = Input> extends Job<Input, Db> {
    readonly delivers?: () => Payload;
}
