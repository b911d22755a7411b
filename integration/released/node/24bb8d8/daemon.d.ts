import { JetboxError } from './outcomes.js';
export interface Logger {
    debug(message: string): void;
    info(message: string): void;
    warn(message: string): void;
    error(message: string): void;
}
export declare const command: {
    JETBOX_COMMAND: string;
};
export declare function binary(): string;
export declare function cannotStart(cause: Error): JetboxError;
export interface Daemon {
    exited: Promise<void>;
    send(line: string): void;
}
export declare function start(args: string[], env: NodeJS.ProcessEnv, logger: Logger, receive: (line: string) => void): Daemon;
