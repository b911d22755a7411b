import { Injectable, Logger } from '@nestjs/common'
import { Jetbox, type Job } from 'jetbox'
import { typeorm } from 'jetbox/typeorm'
import { DataSource, type EntityManager } from 'typeorm'

@Injectable()
export class Jobs extends Jetbox<EntityManager, EntityManager | DataSource> {
  constructor(dataSource: DataSource) {
    super({ db: typeorm(dataSource), logger: new Logger('Jobs') })
  }
  onApplicationBootstrap(): void {
    if (!process.env.RUN_JOBS) return
    this.run().catch(error => {
      console.error(error)
      process.exit(1) // otherwise the application would stay up without running jobs
    })
  }
  onModuleDestroy(): Promise<void> {
    return this.stop()
  }
}

@Injectable()
export class Orders {
  readonly pay: Job<{ id: number }, EntityManager>

  constructor(jobs: Jobs) {
    this.pay = jobs.transactional('pay', async ({ id }: { id: number }, { tx }) => {
      await tx.query('UPDATE orders SET paid = paid + 1 WHERE id = $1', [id])
    })
  }
}
