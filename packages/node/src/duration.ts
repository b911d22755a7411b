import { JetboxError } from './outcomes.js'

const units = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 }
const part = /(\d+(?:\.\d+)?)(ms|s|m|h|d)/g

/** Parses a duration. A plain number is refused, because other queues disagree about its unit. */
export function milliseconds(duration: string): number {
  if (!duration || String(duration).replace(part, '') !== '') {
    throw new JetboxError(`"${duration}" is not a duration: use a string such as '500ms', '90s', '1h30m' or '3d'`)
  }
  return [...duration.matchAll(part)].reduce(
    (sum, [, n, unit]) => sum + Number(n) * units[unit as keyof typeof units],
    0,
  )
}
