import { types } from 'node:util'

/** Under Jest, the errors of Node's own modules are not instances of the global Error. */
const isError = (value: unknown): value is Error => value instanceof Error || types.isNativeError(value)

/** The properties in which ORMs keep the error of their driver. */
interface Wrapper extends Error {
  code?: unknown
  errors?: unknown
  original?: unknown // Sequelize
  driverError?: unknown // TypeORM
  meta?: { code?: string; driverAdapterError?: { cause?: { originalCode?: string } } } // Prisma
}

const mostCauses = 10

/** Returns an error and its causes, starting with the outermost. */
export function causes(error: unknown): Wrapper[] {
  const found = new Set<Wrapper>(isError(error) ? [error] : [])
  for (const { cause, original, driverError, errors } of found) {
    for (const inner of [cause, original, driverError, errors].flat()) {
      if (isError(inner) && found.size < mostCauses) found.add(inner)
    }
  }
  return [...found]
}

/** Returns the SQLSTATE of an error from Postgres, which an ORM may have wrapped. */
export function sqlState(error: unknown): string | undefined {
  return causes(error)
    .map(({ meta, code }) => meta?.driverAdapterError?.cause?.originalCode ?? meta?.code ?? code)
    .filter(code => typeof code === 'string')
    .at(-1)
}

/** Describes a thrown value by its messages and stacks. Other properties are left out, because they may hold secrets. */
export function describe(error: unknown): { type: string; message: string; trace?: string } {
  if (!isError(error)) return { type: 'Error', message: messageOf(error) }
  const chain = causes(error)
  const last = chain.at(-1)?.cause
  const message = [...chain, ...(last === undefined ? [] : [last])]
    .map(cause => messageOf(cause).trim())
    // Logs show only the first line, so the innermost cause must be on it.
    .map((text, i, all) => (i < all.length - 1 ? text.replace(/\n.*/s, '') : text.replace(/\s*\n\s*/g, ' ')))
    .reduce((text, cause) => (text.includes(cause) ? text : text ? `${text}: ${cause}` : cause))
  return {
    type: String(error.name === 'Error' ? error.constructor.name : error.name),
    message,
    trace: chain
      .map(({ stack = '', message }) => (String(stack).includes(message) ? stack : `${message}\n${stack}`))
      .join('\nCaused by: '),
  }
}

function messageOf(value: unknown): string {
  if (typeof value !== 'object' || value === null) return String(value)
  if ('message' in value && typeof value.message === 'string') return value.message
  return `an object with the properties {${Object.keys(value).join(', ')}}`
}

const reported = new Set<string>()

export const warn = (warning: string): void => process.emitWarning(warning, 'JetboxWarning')

export function warnOnce(warning: string): void {
  if (!reported.has(warning)) warn(warning)
  reported.add(warning)
}
