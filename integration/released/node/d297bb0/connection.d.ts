export interface Connection {
    parameters: Record<string, unknown>;
    tls: Record<string, unknown> | undefined;
    anyHostName?: boolean;
    expires?: boolean;
    unsupported?: string | undefined;
}
export type Address = {
    DATABASE_URL: string | undefined;
} | {
    DATABASE_URL_FILE: string;
};
export declare function withAddress(current: () => Promise<Connection>, env: NodeJS.ProcessEnv, warn: (message: string) => void, use: (address: Address) => Promise<void>): Promise<void>;
