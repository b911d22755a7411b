import { Propagation, type TransactionHost } from '@nestjs-cls/transactional'
import type { TransactionalAdapterTypeOrm } from '@nestjs-cls/transactional-adapter-typeorm'
import { openedBy } from 'jetbox'
import { typeorm } from 'jetbox/typeorm'
import type { DataSource } from 'typeorm'

export const adapter = (dataSource: DataSource, host: TransactionHost<TransactionalAdapterTypeOrm>) =>
  openedBy(typeorm(dataSource), work => host.withTransaction(Propagation.RequiresNew, () => work(host.tx)))
