import time

from django_tasks import task

from jetbox.django import options

from .models import Effect


def record(n: int) -> None:
    Effect.objects.create(n=n, at=time.time())


@task
def insert(n: int) -> None:
    record(n)


@task
@options(transactional=True)
def insert_once(n: int) -> None:
    record(n)


@task
def compute(n: int) -> None:
    sum(i * i for i in range(1_500_000))
    record(n)
