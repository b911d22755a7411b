// Copy this file into your application.
import { sql, type SQL } from 'drizzle-orm'
import { Webhook } from 'standardwebhooks'

type Tx = { execute(query: SQL): PromiseLike<{ rows: Record<string, unknown>[] }> }

/** Enqueues a job as part of tx, and returns its ID. */
export async function enqueue(tx: Tx, subject: string, payload: unknown, key: string | null = null): Promise<string> {
  const { rows } = await tx.execute(sql`SELECT jetbox.enqueue(${subject}::text, ${JSON.stringify(payload)}::json, ${key}::text) AS id`)
  return rows[0].id as string
}

/** Finishes a job as part of tx. It throws if the job has already ended, so that tx is rolled back. */
export async function answer(tx: Tx, id: string, result: unknown = null): Promise<void> {
  await tx.execute(sql`SELECT jetbox.answer(${id}::uuid, ${JSON.stringify(result)}::json)`)
}

/** Returns the job in a request from the worker. It throws unless the request has a valid, recent signature. */
export function verify<T>(secret: string, headers: Record<string, unknown>, body: string): { id: string; payload: T } {
  const payload = new Webhook(secret).verify(body, headers as Record<string, string>) as T
  return { id: headers['webhook-id'] as string, payload }
}
