import { AsyncLocalStorage } from 'node:async_hooks'
import type { DataSource, EntityManager, QueryRunner } from 'typeorm'
import type { Database } from './database.js'
import { adapter, endedError, loadedImplicitLibrary, type Open } from './driver.js'
import { Guard, guarded } from './guard.js'
import { JetboxError } from './outcomes.js'
import { fromPool, type Pool } from './source.js'

export type Executor = EntityManager | DataSource | QueryRunner

/** The state of the transaction to which the calling code belongs. Commit hooks belong to none. */
type Scope = AsyncLocalStorage<{ revoked: boolean }>

const scopes = new WeakMap<DataSource, Scope>()

/**
 * Libraries forget their implicit transaction when it ends, so a handler that is still running would write outside of it.
 * Such a write needs a new query runner, so this function patches the data source to refuse to create one.
 */
function scopeOf(dataSource: DataSource): Scope {
  const known = scopes.get(dataSource)
  if (known) return known
  const scope: Scope = new AsyncLocalStorage()
  const create = dataSource.createQueryRunner.bind(dataSource)
  dataSource.createQueryRunner = mode => {
    if (scope.getStore()?.revoked) throw endedError()
    return create(mode)
  }
  scopes.set(dataSource, scope)
  return scope
}

/** The query runner of the transaction in whose `work` callback the calling code is running. */
const working = new AsyncLocalStorage<QueryRunner>()

/** Sends the runner's statements to the guard, except for those that subscribers run after the commit. */
function protect(runner: QueryRunner, guard: Guard): void {
  runner.connect = async () => (guard.outcome === 'COMMIT' && working.getStore() !== runner ? guard.real : guard.client)
}

async function transaction<Result>(
  dataSource: DataSource,
  work: (tx: EntityManager, guard: Guard) => Promise<Result>,
): Promise<Result> {
  const runner = dataSource.createQueryRunner('master')
  try {
    return await guarded(await runner.connect(), (_, guard) => {
      protect(runner, guard)
      return runner.manager.transaction('READ COMMITTED', tx => working.run(runner, work, tx, guard))
    })
  } finally {
    await runner.release()
  }
}

async function adopt<Result>(
  scope: Scope,
  open: Open<EntityManager>,
  work: (tx: EntityManager) => Promise<Result>,
): Promise<Result> {
  const fix = 'make the function that you pass to openedBy begin a new transaction, and pass on its entity manager'
  const state = { revoked: false }
  let guard: Guard | undefined
  const result = await open(async tx => {
    const runner = tx.queryRunner
    if (!runner?.isTransactionActive) throw new JetboxError(`the entity manager is not in a transaction: ${fix}`)
    guard = new Guard(await runner.connect())
    protect(runner, guard)
    try {
      return await scope.run(state, () => working.run(runner, work, tx))
    } finally {
      state.revoked = true
    }
  })
  if (guard?.outcome !== 'COMMIT') throw new JetboxError(`the transaction has not committed: ${fix}`)
  state.revoked = false // no retry will repeat what the handler has left running in the background
  return result
}

/** The adapter for TypeORM. Handlers receive an entity manager that is in a transaction. */
export function typeorm(dataSource: DataSource): Database<EntityManager, Executor> {
  return adapter<EntityManager, Executor>({
    root: dataSource,
    methods: ['query'],
    revokesTx: true,
    confirmsCommit: true,
    query: (executor, sql, params) => (executor as EntityManager).query(sql, params),
    transaction: work => transaction(dataSource, work),
    guarded: (_, work) => transaction(dataSource, work), // `first` runs later, because a subscriber may set a role
    adopt: (open, work) => adopt(scopeOf(dataSource), open, work),
    bypassed: () => ('@transactional/data-source' in dataSource ? 'typeorm-transactional' : loadedImplicitLibrary()),
    async describeSource() {
      const { master } = dataSource.driver as { master?: Pool }
      if (!master) throw new JetboxError('the DataSource has no pool yet: await dataSource.initialize() first')
      return fromPool(master)
    },
  })
}
