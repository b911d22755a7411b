import { JetboxError } from './outcomes.js'

export interface Issue {
  readonly message: string
  readonly path?: ReadonlyArray<PropertyKey | { readonly key: PropertyKey }> | undefined
}

type Verdict<Output> = { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] }

/** A schema that implements Standard Schema, as those of Zod and Valibot do. */
export interface Schema<Input = unknown, Output = Input> {
  readonly '~standard': {
    readonly validate: (value: unknown) => Verdict<Output> | Promise<Verdict<Output>>
    readonly types?: { readonly input: Input; readonly output: Output } | undefined
  }
}

/** Returns the parsed payload. It returns a promise only if the schema is asynchronous. */
export function parse(schema: Schema, payload: unknown, job: string): unknown {
  const accept = (verdict: Verdict<unknown>): unknown => {
    if (!verdict.issues) return verdict.value
    // The schema's own messages may quote the payload, so they stay out of the message, which is stored and logged.
    const paths = verdict.issues
      .slice(0, 10)
      .map(({ path = [] }) =>
        ['payload', ...path.map(part => String(typeof part === 'object' ? part.key : part))].join('.'),
      )
    const error = new JetboxError(
      `${job}: the JSON of the payload does not match the schema: check ${paths.join(', ')}`,
    )
    throw Object.defineProperty(error, 'issues', { value: verdict.issues })
  }
  const verdict = schema['~standard'].validate(payload)
  return 'then' in verdict ? verdict.then(accept) : accept(verdict)
}
