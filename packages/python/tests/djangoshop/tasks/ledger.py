"""Tasks that share one order. Nothing imports this module before the worker starts, so the worker has to find it."""

import behavior

from jetbox.django import current_job, options

from ..framework import task
from . import record


@task
@options(transactional=True)
def credit(n: int) -> object:
    record("ledger", n)
    return behavior.note(current_job(), n)


@task
@options(transactional=True)
def debit(n: int) -> object:
    return credit.call(n)
