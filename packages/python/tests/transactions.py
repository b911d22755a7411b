"""The application that integration/packages_transactions_test.go drives. Its argument is an adapter."""

import sys
from contextlib import AsyncExitStack
from typing import Any

import adapters
from sqlalchemy import text
from steps import Steps

from jetbox import Jetbox, Job
from jetbox._coroutines import complete, enter

db = adapters.create(sys.argv[1])
jobs: Jetbox[Any] = Jetbox(db, **adapters.OPTIONS)
asynchronous = hasattr(db, "aquery")
steps = Steps(lambda tx, sql: tx.execute(sql if hasattr(tx, "cursor") else text(sql)), asynchronous=asynchronous)


async def script(job: Job, tx: Any, attempts: list[list[str]]) -> object:
    return await steps.run(tx, attempts[job.attempt - 1])


async def direct(job: Job, attempts: list[list[str]]) -> None:
    async with AsyncExitStack() as stack:
        await script(job, await enter(stack, db.atransaction() if asynchronous else db.transaction()), attempts)


def for_adapter(handler: Any) -> Any:
    return handler if asynchronous else lambda *args, attempts: complete(handler(*args, attempts))


first = jobs.transactional("script", max_attempts=2)(for_adapter(script))
jobs.transactional("hasty", max_attempts=1, timeout="2s")(for_adapter(script))
jobs.transactional("chained", max_attempts=2, next=first)(for_adapter(script))
jobs.job("direct", max_attempts=1)(for_adapter(direct))

if __name__ == "__main__":
    adapters.run(db, jobs.arun)
