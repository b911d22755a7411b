// This file compiles only if today's package has the API of 77c75df. api/ has that release's declarations, without their
// private members. The other files in this directory are the programs of its README.
import * as today from 'jetbox'
import { drizzle } from 'jetbox/drizzle'
import { kysely } from 'jetbox/kysely'
import { postgres } from 'jetbox/pg'
import type * as released from './api/index.js'

type Db = { db: true }
type Tx = Db & { tx: true }

/** A program may both provide and receive values of these types. */
type Released = [
  released.Database<Tx, Db>, released.Pool, released.Row, released.JetboxOptions<Tx, Db>, released.Logger, released.EnqueueOptions,
  released.JobContext, released.JobOptions<1, 2>, released.Next<1>, released.TransactionContext<Tx>, released.EnqueuedJob,
]
type Today = [
  today.Database<Tx, Db>, today.Pool, today.Row, today.JetboxOptions<Tx, Db>, today.Logger, today.EnqueueOptions,
  today.JobContext, today.JobOptions<1, 2>, today.Next<1>, today.TransactionContext<Tx>, today.EnqueuedJob,
]
type Keys<Types> = { [I in keyof Types]: keyof Types[I] }

export const provided = (values: Released): Today => values
export const received = (values: Today): Released => values
export const optionalProperties = (keys: Keys<Released>): Keys<Today> => keys
export const job = (value: today.Job<1, Db>): released.Job<1, Db> => value

today satisfies typeof released
drizzle satisfies typeof import('./api/drizzle.js').drizzle
kysely satisfies typeof import('./api/kysely.js').kysely
postgres satisfies typeof import('./api/pg.js').postgres
