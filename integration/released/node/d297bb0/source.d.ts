import type { Connection } from './connection.js';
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
export interface Source {
    size?: number | undefined;
    pool?: Pool;
    connection?(): Promise<Connection>;
    queryBesidePool?(sql: string, params: string[]): Promise<void>;
}
export interface ClientOptions {
    connectionString?: string | undefined;
    stream?: unknown;
}
export interface ConfiguredClient {
    connectionParameters: ClientOptions & Record<string, unknown> & {
        ssl?: Connection['tls'] | boolean | string;
    };
    on(event: 'error', listener: () => void): unknown;
    connect(): Promise<unknown>;
    query(sql: string, params: string[]): Promise<unknown>;
    end(): Promise<void>;
}
export type ClientClass = new (options: object) => ConfiguredClient;
export declare function fromClient(Client: ClientClass, options: ClientOptions, size: number | undefined): Required<Omit<Source, 'pool' | 'size'>> & Source;
export declare function fromProvider(Client: ClientClass, size: number | undefined, provide: () => Promise<ClientOptions>): Source;
export declare function fromPool(pool: (Pool & {
    Client?: ClientClass;
}) | ConfiguredClient): Source;
export declare function opaque(setting: string, size?: number, tls?: Connection['tls']): Source;
export declare function surviveDisconnects(pool: Pool, warn: (message: string) => void): void;
