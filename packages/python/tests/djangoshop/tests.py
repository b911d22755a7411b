"""Tests of the parts of django.tasks that other applications lack. They run in a database that Django has created."""

from datetime import timedelta
from uuid import uuid4

from django.db import transaction
from django.tasks import TaskResultStatus
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.test import TestCase
from django.utils import timezone

from jetbox.django import enqueued, run_enqueued

from .tasks import act, echo, pay


class BackendTests(TestCase):
    def test_a_task_is_rolled_back_with_its_transaction(self) -> None:
        with transaction.atomic():
            pay.enqueue(1)
            transaction.set_rollback(True)
        result = pay.enqueue(2, customer="ada")
        self.assertEqual([(job.id, job.key) for job in enqueued()], [(result.id, "ada")])

    def test_a_deferred_task_waits_for_its_time(self) -> None:
        tomorrow = timezone.now() + timedelta(days=1)
        result = echo.using(run_after=tomorrow).enqueue(1, 2, 3, other=4)
        stored = echo.get_result(result.id)
        self.assertEqual((stored.status, stored.args, stored.kwargs), (TaskResultStatus.READY, [1, 2, 3], {"other": 4}))
        self.assertEqual(run_enqueued(), [])
        self.assertEqual([job.id for job in run_enqueued(until=tomorrow)], [result.id])
        self.assertEqual(enqueued(), [])

    def test_an_unknown_result_does_not_exist(self) -> None:
        for result_id in ("nonsense", str(uuid4())):
            self.assertRaises(TaskResultDoesNotExist, act.get_result, result_id)

    def test_a_task_cannot_change_its_queue(self) -> None:
        self.assertRaisesMessage(InvalidTask, "always runs in the queue default", echo.using, queue_name="bulk")
