"""The jobs of shop.py, transactions.py and features.py as Django tasks."""

from typing import Any

import behavior
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.dispatch import receiver
from steps import Steps

from jetbox._coroutines import complete
from jetbox.django import current_job, options

from ..client import perform
from ..framework import TaskContext, TaskResultStatus, signals, task


def record(step: str, n: int) -> str:
    with connection.cursor() as cursor:
        cursor.execute(behavior.RECORD, [step, current_job().key, str(n)])
        return str(cursor.fetchone()[0])


@task
@options(transactional=True, ordered=True)
def ship(n: int) -> None:
    record("ship", n)


@task
@options(transactional=True, ordered=True, key="customer", next=ship)
def pay(n: int, customer: str = "") -> object:
    record("pay", n)
    return {"n": n}


@task
@options(transactional=True, max_attempts=2, on_declined=ship, unique="n")
def act(action: str, n: int) -> object:
    return behavior.act(current_job(), action, n, record(action, n))


@task
@options(transactional=True, timeout="1s", max_attempts=1)
def slow() -> None:
    record("slow", 0)
    current_job().cancelled.wait()


@task(queue_name="bulk", takes_context=True)
@options(at_once=3, cron="0 3 1 1 *")
async def resume(context: TaskContext) -> object:
    assert context.attempt == current_job().attempt
    return behavior.resume(current_job())


@task
def echo(first: int, *rest: int, **named: int) -> object:
    return [first, rest, named]


@task
@options(transactional=True)
@behavior.decorated
async def decorated(n: int, fail: bool = False) -> None:
    await sync_to_async(record)("decorated", n)
    if fail:
        raise behavior.OutOfStock


@task
@options(unique="page", wait="1m", longest_wait="5m")
def index(page: int | None = None) -> None: ...


steps = Steps(lambda tx, sql: connection.cursor().execute(sql), asynchronous=False)


@task
@options(transactional=True, max_attempts=2)
def script(attempts: list[list[str]]) -> object:
    return complete(steps.run(None, attempts[current_job().attempt - 1]))


@task
@options(transactional=True, max_attempts=1, timeout="2s")
def hasty(attempts: list[list[str]]) -> object:
    return script.call(attempts)


@task
@options(transactional=True, max_attempts=2, next=script)
def chained(attempts: list[list[str]]) -> object:
    return script.call(attempts)


@task
@options(transactional=True)
def fail_after_commit() -> None:
    transaction.on_commit(lambda: 1 / 0)


@task
@options(transactional=True, fair=True)
def note(n: int) -> object:
    record("note", n)
    return behavior.note(current_job(), n)


@task
@options(retry_delay="1h", max_retry_delay="2h")
def flaky(n: int) -> None:
    behavior.act(current_job(), "raise", n, "")


@task
@options(timeout="5m")
def busy(n: int) -> None:
    behavior.act(current_job(), "wait", n, "")


@task
def client(calls: list[dict[str, Any]], rollback: bool) -> object:
    try:
        with transaction.atomic():
            connection.cursor().execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")  # for wait_for
            results = [perform(**given) for given in calls]
            transaction.set_rollback(rollback)
    except Exception as error:
        return {"error": str(error)}
    return results


@receiver(signals.task_finished)
def announce(task_result: Any, **kwargs: Any) -> None:
    outcome = "failed" if task_result.status == TaskResultStatus.FAILED else "succeeded"
    print(f"signal: {task_result.id} {outcome}", flush=True)
