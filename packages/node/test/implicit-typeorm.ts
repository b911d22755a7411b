import { openedBy } from 'jetbox'
import { typeorm } from 'jetbox/typeorm'
import type { DataSource } from 'typeorm'
import { Propagation, runInTransaction } from 'typeorm-transactional'

export const adapter = (dataSource: DataSource) =>
  openedBy(typeorm(dataSource), work =>
    runInTransaction(() => work(dataSource.manager), { propagation: Propagation.REQUIRES_NEW }),
  )
