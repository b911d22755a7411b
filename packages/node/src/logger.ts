/** `console` has these methods, and so do most logging libraries. */
export interface Logger {
  debug(message: string): void
  info(message: string): void
  warn(message: string): void
  error(message: string): void
}

/** A logger that has `log` instead of `info`, like that of NestJS. */
export interface NestLogger extends Pick<Logger, 'warn' | 'error'> {
  log(message: string): void
  debug?(message: string): void
}

export function toLogger(logger: Logger | NestLogger = console): Logger {
  if ('info' in logger || !('log' in logger)) return logger
  return {
    debug: message => logger.debug?.(message),
    info: message => logger.log(message),
    warn: message => logger.warn(message),
    error: message => logger.error(message),
  }
}
