import type { DataSource, EntityManager, QueryRunner } from 'typeorm'
import type { Database, Pool } from './database.js'
import { adapter } from './driver.js'
import { guarded } from './guard.js'
import { JetboxError } from './outcomes.js'
import { fromPool } from './source.js'

export type Executor = EntityManager | DataSource | QueryRunner

/** The adapter for TypeORM. Handlers receive an entity manager that is in a transaction. */
export function typeorm(dataSource: DataSource): Database<EntityManager, Executor> {
  return adapter<EntityManager, Executor>({
    root: dataSource,
    revokesTx: true,
    confirmsCommit: true,
    query: (executor, sql, params) => (executor as EntityManager).query(sql, params),
    async transaction(work) {
      const runner = dataSource.createQueryRunner('master')
      try {
        return await guarded(await runner.connect(), client => {
          runner.connect = async () => client
          return runner.manager.transaction('READ COMMITTED', work)
        })
      } finally {
        await runner.release()
      }
    },
    async describeSource() {
      const { master } = dataSource.driver as { master?: Pool }
      if (!master) throw new JetboxError('the DataSource has no pool yet: await dataSource.initialize() first')
      return fromPool(master)
    },
  })
}
