export interface Logger {
    debug(message: string): void;
    info(message: string): void;
    warn(message: string): void;
    error(message: string): void;
}
export interface NestLogger extends Pick<Logger, 'warn' | 'error'> {
    log(message: string): void;
    debug?(message: string): void;
}
export declare function toLogger(logger?: Logger | NestLogger): Logger;
