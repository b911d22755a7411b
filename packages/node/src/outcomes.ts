/** A problem with jetbox's setup or its daemon, as opposed to a failure of a job. */
export class JetboxError extends Error {
  override name = 'JetboxError'
}

/** `db.transaction` rejects with this error if the transaction may have committed, as after a lost reply to COMMIT. */
export class CommitUnknown extends JetboxError {
  override name = 'CommitUnknown'
  constructor(cause?: unknown) {
    super(
      'it is unknown whether the transaction has committed, because Postgres did not confirm its COMMIT: ' +
        'check whether its rows exist before you repeat it',
      { cause },
    )
  }
}

/** Throw this if retrying cannot help. The job becomes a dead letter immediately. */
export class Permanent extends Error {
  override name = 'Permanent'
}

/** Throw this to fail the attempt and choose the delay before the next one. */
export class RetryAfter extends Error {
  override name = 'RetryAfter'
  constructor(
    readonly seconds: number,
    message: string,
    options?: ErrorOptions,
  ) {
    super(message, options)
  }
}

/** Throw this to run the job again later. It uses no attempt, and the job's transaction is rolled back. */
export class Snooze extends Error {
  override name = 'Snooze'
  constructor(readonly seconds: number) {
    super(`the job was snoozed for ${seconds} seconds`)
  }
}

/** Return this for a refusal, such as a declined card. The job commits, and `onDeclined` runs instead of `next`. */
export class Declined<Result = unknown> {
  // A private member keeps plain objects with a field named result from matching this type.
  declare private readonly brand: never
  constructor(readonly result: Result) {}
}

// An application can load this package twice, with import and with require. instanceof accepts the classes of either copy.
for (const [name, type] of Object.entries({ JetboxError, CommitUnknown, Permanent, RetryAfter, Snooze, Declined })) {
  const brand = Symbol.for(`jetbox.${name}`)
  Object.defineProperty(type.prototype, brand, { value: true })
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      return this === type ? brand in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value)
    },
  })
}
