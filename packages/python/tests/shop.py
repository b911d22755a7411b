"""The application that integration/packages_test.go drives. Its arguments are an adapter and a command."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import adapters
import behavior
from behavior import EFFECTS, RECORD, Rollback

from jetbox import AsyncDatabase, Database, EnqueuedJob, Jetbox, Job

LATER, TOMORROW = datetime(2099, 1, 1, tzinfo=UTC), datetime.now(UTC) + timedelta(days=1)
adapter, command = sys.argv[1:]
database = adapters.create(adapter)
jobs: Jetbox[Any] = Jetbox(database, on_error=behavior.on_error, **adapters.OPTIONS)
jobs.job("resume", queue="bulk", at_once=3, cron="0 3 1 1 *")(behavior.resume)


@jobs.job("hasty", timeout="2s", max_attempts=1)
def hasty(job: Job, action: str) -> None:
    behavior.act(job, action, 0, "")


def synchronous(db: Database[Any]) -> Callable[[], Awaitable[None]]:
    """Define the transactional jobs, and return the command enqueue."""

    @jobs.transactional("ship", ordered=True)
    def ship(job: Job, tx: Any, n: int) -> None:
        db.query(tx, RECORD, ["ship", job.key, str(n)])

    @jobs.transactional("pay", ordered=True, next=ship)
    def pay(job: Job, tx: Any, n: int) -> object:
        db.query(tx, RECORD, ["pay", job.key, str(n)])
        return {"n": n}

    @jobs.transactional("act", max_attempts=2, on_declined=ship)
    def act(job: Job, tx: Any, action: str, n: int) -> object:
        [isolation] = db.query(tx, RECORD, [action, job.key, str(n)])
        if adapter == "sqlalchemy":
            tx.commit()  # must not commit the effect without the job
        return behavior.act(job, action, n, isolation)

    @jobs.transactional("slow", timeout="1s", max_attempts=1)
    def slow(job: Job, tx: Any) -> None:
        db.query(tx, RECORD, ["slow", None, "0"])
        job.cancelled.wait()

    async def enqueue() -> None:
        with db.transaction() as tx:
            for _ in range(2):
                act.using(unique_key="u", headers={"Tenant": "a"}).enqueue(tx, "unique", n=1)
            act.using(run_at=LATER, key="k").enqueue(tx, "later", 2)
        with suppress(Rollback), db.transaction() as tx:
            job_id = pay.using(key="ada").enqueue(tx, 7)
            act.using(run_at=TOMORROW).enqueue(tx, "decline", 8)
            assert jobs.enqueued(tx)[0] == EnqueuedJob(job_id, "pay", {"n": 7}, "ada", {}, None)
            assert [job.name for job in jobs.run_enqueued(tx)] == ["pay", "ship"]
            assert [job.name for job in jobs.run_enqueued(tx, until=TOMORROW)] == ["act", "ship"]
            assert db.query(tx, EFFECTS, []) == ["payada7 shipada7 decline8 ship8"]
            with suppress(TypeError):
                pay.enqueue(tx, m=7)  # type: ignore[call-arg]
                raise AssertionError("a job with an unknown argument was enqueued")
            raise Rollback

    return enqueue


def asynchronous(db: AsyncDatabase[Any]) -> Callable[[], Awaitable[None]]:
    @jobs.transactional("ship", ordered=True)
    async def ship(job: Job, tx: Any, n: int) -> None:
        await db.aquery(tx, RECORD, ["ship", job.key, str(n)])

    @jobs.transactional("pay", ordered=True, next=ship)
    async def pay(job: Job, tx: Any, n: int) -> object:
        await db.aquery(tx, RECORD, ["pay", job.key, str(n)])
        return {"n": n}

    @jobs.transactional("act", max_attempts=2, on_declined=ship)
    async def act(job: Job, tx: Any, action: str, n: int) -> object:
        [isolation] = await db.aquery(tx, RECORD, [action, job.key, str(n)])
        return await asyncio.to_thread(behavior.act, job, action, n, isolation)

    @jobs.transactional("slow", timeout="1s", max_attempts=1)
    async def slow(job: Job, tx: Any) -> None:
        await db.aquery(tx, RECORD, ["slow", None, "0"])
        await asyncio.Event().wait()

    async def enqueue() -> None:
        async with db.atransaction() as tx:
            for _ in range(2):
                await act.using(unique_key="u", headers={"Tenant": "a"}).aenqueue(tx, "unique", n=1)
            await act.using(run_at=LATER, key="k").aenqueue(tx, "later", 2)
        with suppress(Rollback):
            async with db.atransaction() as tx:
                job_id = await pay.using(key="ada").aenqueue(tx, 7)
                await act.using(run_at=TOMORROW).aenqueue(tx, "decline", 8)
                assert (await jobs.aenqueued(tx))[0] == EnqueuedJob(job_id, "pay", {"n": 7}, "ada", {}, None)
                assert [job.name for job in await jobs.arun_enqueued(tx)] == ["pay", "ship"]
                assert [job.name for job in await jobs.arun_enqueued(tx, until=TOMORROW)] == ["act", "ship"]
                assert await db.aquery(tx, EFFECTS, []) == ["payada7 shipada7 decline8 ship8"]
                raise Rollback

    return enqueue


enqueue = (asynchronous if hasattr(database, "aquery") else synchronous)(database)
if __name__ == "__main__":
    adapters.run(database, jobs.arun if command == "work" else enqueue)
