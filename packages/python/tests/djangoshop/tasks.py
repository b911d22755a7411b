"""The jobs of shop.py as Django tasks."""

import behavior
from django.db import connection
from django.tasks import TaskContext, task

from jetbox.django import current_job, options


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
