"""The application that integration/packages_test.go drives. Its arguments are an adapter and a command."""

import asyncio
import json
import logging
import os
import sys
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import behavior
from behavior import EFFECTS, RECORD

from jetbox import AsyncDatabase, Database, EnqueuedJob, Jetbox, Job

URL, CONFIG = os.environ["DATABASE_URL"], json.loads(os.environ.get("CONFIG", "{}"))
LATER, TOMORROW = datetime(2099, 1, 1, tzinfo=UTC), datetime.now(UTC) + timedelta(days=1)
adapter, command = sys.argv[1:]


class Rollback(Exception):
    pass


def application(db: Database[Any] | AsyncDatabase[Any]) -> Jetbox[Any]:
    jobs = Jetbox(db, config=CONFIG, on_error=behavior.on_error)
    jobs.job("resume", queue="bulk", at_once=3, cron="0 3 1 1 *")(behavior.resume)
    return jobs


def synchronous(db: Database[Any]) -> None:
    jobs = application(db)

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
        if action == "rollback":
            tx.rollback()
        if adapter == "sqlalchemy":
            tx.commit()  # must not commit the effect without the job
        if action == "swallow":
            with suppress(Exception):
                db.query(tx, "SELECT 1/0", [])
        return behavior.act(job, action, n, isolation)

    @jobs.transactional("slow", timeout="1s", max_attempts=1)
    def slow(job: Job, tx: Any) -> None:
        db.query(tx, RECORD, ["slow", None, "0"])
        job.cancelled.wait()

    if command == "work":
        return jobs.run()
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


async def asynchronous(db: AsyncDatabase[Any]) -> None:
    jobs = application(db)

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

    if command == "work":
        return await jobs.arun()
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


async def with_async_psycopg() -> None:
    async with AsyncConnectionPool(URL, min_size=1, max_size=10, open=False) as pool:
        await asynchronous(AsyncPsycopg(pool))


async def with_async_sqlalchemy() -> None:
    engine = create_async_engine(URL.replace("postgres:", "postgresql+psycopg:", 1))
    await asynchronous(AsyncSQLAlchemy(engine))
    await engine.dispose()


logging.basicConfig(level=logging.INFO)
if adapter.endswith("psycopg"):
    from psycopg_pool import AsyncConnectionPool, ConnectionPool

    from jetbox.psycopg import AsyncPsycopg, Psycopg
else:
    from sqlalchemy import create_engine
    from sqlalchemy.ext.asyncio import create_async_engine

    from jetbox.sqlalchemy import AsyncSQLAlchemy, SQLAlchemy

match adapter:
    case "psycopg":
        with ConnectionPool(URL, min_size=1, max_size=10) as pool:
            synchronous(Psycopg(pool))
    case "sqlalchemy":
        synchronous(SQLAlchemy(create_engine(URL.replace("postgres:", "postgresql+psycopg:", 1))))
    case "async-psycopg":
        asyncio.run(with_async_psycopg())
    case "async-sqlalchemy":
        asyncio.run(with_async_sqlalchemy())
