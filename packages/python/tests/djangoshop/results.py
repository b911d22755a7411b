"""Enqueues tasks, and checks their results while a worker is running."""

import time

import django
from django.db import transaction

from djangoshop.framework import TaskResultStatus

if __name__ == "__main__":
    django.setup()
    from behavior import OutOfStock

    from djangoshop.tasks import act, echo

    with transaction.atomic():
        results = [echo.enqueue(1, 2, other=3), act.enqueue("raise", 1), act.enqueue("ok", 2), act.enqueue("ok", 2)]
    for result in results:
        while not result.is_finished:
            time.sleep(0.05)
            result.refresh()
    echoed, failed, *merged = results
    assert (echoed.return_value, echoed.attempts) == ([1, [2], {"other": 3}], 1), echoed
    assert echoed.enqueued_at <= echoed.finished_at, echoed
    assert (failed.status, failed.attempts) == (TaskResultStatus.FAILED, 2), failed
    assert failed.errors[-1].exception_class is OutOfStock, failed.errors
    assert [result.return_value for result in merged] == ["read committed"] * 2, merged
