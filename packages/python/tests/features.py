"""The application that integration/packages_features_test.go drives. Its argument is an adapter."""

import sys
from contextlib import AsyncExitStack
from datetime import datetime
from typing import Any

import adapters
import behavior
from behavior import RECORD, Rollback

from jetbox import Jetbox, Job, Task
from jetbox._coroutines import complete, enter

db = adapters.create(sys.argv[1])
asynchronous = hasattr(db, "aquery")
jobs: Jetbox[Any] = Jetbox(
    db,
    rules={"ledger.*": {"ordered": True, "skip_dead": True}},
    around_enqueue=[behavior.send_tenant],
    around_run=[behavior.read_tenant],
    **adapters.OPTIONS,
)


async def call(target: Any, method: str, *args: Any, **kwargs: Any) -> Any:
    """Call the variant of a method that fits the adapter."""
    if asynchronous:
        return await getattr(target, f"a{method}")(*args, **kwargs)
    return getattr(target, method)(*args, **kwargs)


async def note(job: Job, tx: Any, n: int) -> object:
    await call(db, "query", tx, RECORD, [job.name.split(".")[0], job.key, str(n)])
    return behavior.note(job, n)


def misbehave(job: Job, n: int) -> None:
    behavior.act(job, "raise" if job.name == "flaky" else "wait", n, "")


handler: Any = note if asynchronous else lambda job, tx, n: complete(note(job, tx, n))
tasks: dict[str, Task[Any, ...]] = {
    "note": jobs.transactional("note", fair=True)(handler),
    "ledger.credit": jobs.transactional("ledger.credit")(handler),
    "ledger.debit": jobs.transactional("ledger.debit")(handler),
    "flaky": jobs.job("flaky", retry_delay="1h", max_retry_delay="2h")(misbehave),
    "busy": jobs.job("busy", timeout="5m")(misbehave),
}


def configured(job: dict[str, Any]) -> Task[Any, ...]:
    return tasks[job["name"]].using(**behavior.options(job))


async def perform(tx: Any, op: str, **given: Any) -> object:
    job = given.get("job", {})
    last = job and configured(job).prepare(job["n"])
    many = (configured(job).prepare(job["n"]) for job in given.get("jobs", ()))
    match op:
        case "enqueue":
            return await call(configured(job), op, tx, job["n"])
        case "many":
            return await call(jobs, "enqueue_many", tx, many)
        case "after":
            return await call(jobs, op, tx, await call(jobs, "enqueue_many", tx, many), last)
        case "cancel" | "remove_schedule":
            return await call(jobs, op, tx, *given.values())
        case "reschedule":
            return await call(jobs, op, tx, given["id"], datetime.fromisoformat(given["run_at"]))
        case "every":
            return await call(jobs, op, tx, given["name"], given["cron"], last)
        case "status":
            return behavior.summary(await call(jobs, op, tx, given["id"]))
        case "wait":
            try:
                return (await call(jobs, "wait_for", given["id"], timeout=given["seconds"])).result
            except TimeoutError:
                return "timeout"
        case "enqueued" | "run_enqueued":
            return [job.payload["n"] for job in await call(jobs, op, tx)]
    await call(db, "query", tx, given["sql"], [])
    return None


async def client(job: Job, calls: list[dict[str, Any]], rollback: bool) -> object:
    try:
        async with AsyncExitStack() as stack:
            tx = await enter(stack, db.atransaction() if asynchronous else db.transaction())
            results = [await perform(tx, **given) for given in calls]
            if rollback:
                raise Rollback
    except Exception as error:
        if not isinstance(error, Rollback):
            return {"error": str(error)}
    return results


jobs.job("client")(client if asynchronous else lambda job, calls, rollback: complete(client(job, calls, rollback)))

if __name__ == "__main__":
    adapters.run(db, jobs.arun)
