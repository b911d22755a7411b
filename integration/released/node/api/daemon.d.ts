import { JetboxError } from './outcomes.js';
/** `console` has these methods, and so do most logging libraries. */
export interface Logger {
    debug(message: string): void;
    info(message: string): void;
    warn(message: string): void;
    error(message: string): void;
}
/** Returns the path of the jetbox binary. */
export declare function binary(): string;
/** Explains why the binary could not be started. */
export declare function cannotStart(cause: Error): JetboxError;
export interface Daemon {
    /** Resolves when the process has exited, and rejects if it has failed. */
    exited: Promise<void>;
    send(line: string): void;
}
/** Starts the binary, and passes its log to logger and each line of its output to receive. */
export declare function start(args: string[], env: NodeJS.ProcessEnv, logger: Logger, receive: (line: string) => void): Daemon;
