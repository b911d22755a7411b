"""Tests of the parts of django.tasks that other applications lack. They run in a database that Django has created."""

import asyncio
import os
import sys
from datetime import timedelta
from typing import Any
from unittest.mock import patch
from uuid import uuid4

from asgiref.sync import sync_to_async
from behavior import OutOfStock
from django.conf import settings
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connection, connections, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase, modify_settings, override_settings
from django.utils import timezone

from jetbox import JetboxError
from jetbox.django import (
    cancel_each,
    enqueue_many,
    enqueued,
    every,
    options,
    prepare,
    publish,
    register_listeners,
    run_enqueued,
    using,
)
from jetbox.django._database import DjangoDatabase
from jetbox.django._options import options_of, triggered

from .framework import InvalidTask, TaskResultDoesNotExist, TaskResultStatus, signals
from .tasks import act, decorated, echo, index, pay, ship


def rows(sql: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall()


class BackendTests(TestCase):
    def test_an_event_enqueues_the_task_that_listens_to_it(self) -> None:
        with patch.dict(ship.func.jetbox_options, listen=["orders.>"]):
            register_listeners()
        ids = publish("orders.placed", {}, key="ada")
        self.assertEqual([(job.id, job.name, job.key) for job in enqueued()], [(ids[0], ship.module_path, "ada")])

    def test_the_commit_callbacks_of_a_task_run_once(self) -> None:
        def callback(task_result: Any, **kwargs: Any) -> None:
            if task_result.args == [1]:
                transaction.on_commit(lambda: echo.enqueue(2))

        signals.task_started.connect(callback)
        self.addCleanup(signals.task_started.disconnect, callback)
        with self.captureOnCommitCallbacks(execute=True):
            echo.enqueue(1)
            ran = [job.payload for job in run_enqueued()]
        self.assertEqual((ran, enqueued()), ([{"first": 1}, {"first": 2}], []))

    def test_a_task_is_rolled_back_with_its_transaction(self) -> None:
        with transaction.atomic():
            pay.enqueue(1)
            transaction.set_rollback(True)
        result = pay.enqueue(2, customer="ada")
        self.assertEqual([(job.id, job.key) for job in enqueued()], [(result.id, "ada")])

    def test_a_transactional_task_cannot_use_a_connection_that_another_thread_already_has(self) -> None:
        self.addCleanup(lambda: asyncio.run(sync_to_async(connections.close_all)()))
        asyncio.run(sync_to_async(rows)("SELECT 1"))
        with DjangoDatabase("default")._lent(None), self.assertRaisesRegex(JetboxError, "use async_to_sync"):
            asyncio.run(sync_to_async(rows)("SELECT 1"))

    def test_a_task_is_not_enqueued_outside_the_transaction_of_another_alias(self) -> None:
        other = connections.create_connection("default")
        other.in_atomic_block = True
        with (
            patch.object(connections["default"], "in_atomic_block", False),
            patch.object(connections, "all", return_value=[other]),
        ):
            self.assertRaisesRegex(JetboxError, "on_commit", echo.enqueue, 1)
            self.assertRaisesRegex(JetboxError, "on_commit", publish, "orders.placed", 1)
        self.assertEqual(enqueued(), [])

    @override_settings(TIME_ZONE="Asia/Tokyo")
    def test_a_schedule_names_its_zone_if_the_project_is_not_in_utc(self) -> None:
        self.assertRaisesRegex(JetboxError, "time_zone='Asia/Tokyo'", every, "echo", "@daily", prepare(echo, 1))
        every("echo", "@daily", prepare(echo, 1), time_zone="UTC")
        self.assertEqual(rows("SELECT time_zone FROM jetbox.repeat"), [("UTC",)])

    def test_a_schedule_needs_no_zone_if_the_project_has_another_name_for_utc(self) -> None:
        with override_settings(TIME_ZONE="Europe/London"):  # it differs from UTC only in the summer
            self.assertRaisesRegex(JetboxError, "has no time zone", every, "echo", "@daily", prepare(echo, 1))
        with override_settings(TIME_ZONE="Etc/UTC"):
            every("echo", "@daily", prepare(echo, 1))
        self.assertEqual(rows("SELECT time_zone FROM jetbox.repeat"), [("UTC",)])

    def test_a_number_from_sql_keeps_its_digits(self) -> None:
        rows("""SELECT jetbox.enqueue('jobs.djangoshop.tasks.echo', '{"first": 0.33333333333333333333}')""")
        [job] = run_enqueued()
        self.assertEqual(str(echo.get_result(job.id).args[0]), "0.33333333333333333333")

    def test_a_deferred_task_waits_for_its_time(self) -> None:
        tomorrow = timezone.now() + timedelta(days=1)
        result = echo.using(run_after=tomorrow).enqueue(1, 2, 3, other=4)
        stored = echo.get_result(result.id)
        self.assertEqual((stored.status, stored.args, stored.kwargs), (TaskResultStatus.READY, [1, 2, 3], {"other": 4}))
        self.assertEqual(run_enqueued(), [])
        self.assertEqual([job.id for job in run_enqueued(until=tomorrow)], [result.id])
        self.assertEqual(enqueued(), [])

    def test_many_tasks_are_cancelled_with_their_transaction(self) -> None:
        ids = [echo.enqueue(n).id for n in range(3)]
        with transaction.atomic():
            self.assertEqual(cancel_each(ids), sorted(ids))
            transaction.set_rollback(True)
        self.assertEqual(cancel_each(ids[1:]), sorted(ids[1:]))
        self.assertEqual([job.id for job in run_enqueued()], ids[:1])

    def test_an_unknown_result_does_not_exist(self) -> None:
        for result_id in ("nonsense", str(uuid4())):
            self.assertRaises(TaskResultDoesNotExist, act.get_result, result_id)

    def test_a_task_cannot_change_its_queue(self) -> None:
        self.assertRaisesMessage(InvalidTask, "always runs in the queue default", echo.using, queue_name="bulk")

    def test_a_result_is_finished_after_run_enqueued(self) -> None:
        result = echo.enqueue(first=1)
        run_enqueued()
        result.refresh()
        self.assertEqual(result.return_value, [1, [], {}])
        self.assertLessEqual(result.enqueued_at, result.started_at)
        self.assertLessEqual(result.started_at, result.finished_at)
        self.assertEqual(echo.get_result(result.id).kwargs, {"first": 1})

    def test_the_role_for_results_sees_no_arguments(self) -> None:
        result = echo.enqueue(1)
        rows("SELECT set_config('role', 'jetbox_api', true)")
        self.assertEqual(echo.get_result(result.id).args, [])

    def test_none_is_not_a_unique_value(self) -> None:
        enqueue_many([prepare(index), prepare(index, None), prepare(index, 0)])
        stored = rows("SELECT unique_key, wait::text, longest_wait::text FROM jetbox.outbox ORDER BY id")
        self.assertEqual(stored, [(None, None, None), (None, None, None), ("0", "00:01:00", "00:05:00")])

    def test_a_key_is_not_taken_from_a_position_that_a_decorator_may_change(self) -> None:
        for option in ("key", "unique"):
            with self.subTest(option), with_backend(OPTIONS={"task_options": {"*.tasks.decorated": {option: "n"}}}):
                self.assertRaisesRegex(TypeError, "decorator.*keyword", decorated.enqueue, 1)
                decorated.enqueue(n=2)
                decorated.enqueue(3, False)
        self.assertEqual(rows("SELECT key FROM jetbox.outbox WHERE key IS NOT NULL ORDER BY id"), [("2",), ("3",)])

    def test_a_decorated_async_task_runs_in_its_transaction(self) -> None:
        connection.cursor().execute("CREATE TABLE effect (step text, key text, n int)")
        decorated.enqueue(1)
        decorated.enqueue(2, fail=True)
        self.assertRaises(OutOfStock, run_enqueued)
        self.assertEqual(rows("SELECT n FROM effect"), [(1,)])


class SharedDataTests(TestCase):
    @classmethod
    def setUpTestData(cls) -> None:
        echo.enqueue(1)

    def test_a_shared_task_runs_in_one_test(self) -> None:
        self.assertEqual(len(run_enqueued()), 1)

    def test_a_shared_task_runs_in_another_test(self) -> None:
        self.assertEqual(len(run_enqueued()), 1)


class MigrationTests(TransactionTestCase):
    def test_migrate_installs_the_schema_even_if_no_migration_is_pending(self) -> None:
        connection.cursor().execute("DROP SCHEMA jetbox CASCADE")
        call_command("migrate", verbosity=0)
        self.assertEqual(rows("SELECT count(*) FROM jetbox.outbox"), [(0,)])

    def test_migrate_only_warns_if_it_cannot_upgrade_an_installed_schema(self) -> None:
        with patch.dict(os.environ, JETBOX_BINARY="missing"), self.assertLogs("jetbox", "WARNING"):
            call_command("migrate", verbosity=0)


def problems() -> list[str]:
    return [message.id for message in run_checks()]


def with_backend(**changes: Any) -> Any:
    return override_settings(TASKS={"default": settings.TASKS["default"] | changes})


class PriorityTests(TestCase):
    def test_a_priority_without_a_limit_is_refused_with_the_line_to_add(self) -> None:
        self.assertFalse(echo.get_backend().supports_priority)
        with self.assertRaisesRegex(InvalidTask, '"rules": {">": {"at_once": 16}}'):
            echo.using(priority=10)

    @with_backend(OPTIONS={"rules": {">": {"at_once": 4}}, "task_options": {"*.tasks.act": {"fair": True}}})
    def test_one_setting_enables_priorities(self) -> None:
        self.assertTrue(echo.get_backend().supports_priority)
        urgent: Any = echo.using(priority=10)
        result = urgent.enqueue(1)
        urgent.using(priority=0).enqueue(2)
        ordinary: Any = using(urgent, priority=0)
        ordinary.enqueue(3)
        self.assertEqual([job.headers.get("Job-Priority") for job in enqueued()], ["10", None, "0"])
        self.assertEqual(echo.get_result(result.id).task.priority, 10)
        self.assertEqual(len(run_enqueued()), 3)
        with self.assertRaisesRegex(InvalidTask, "its own rule has no limit"):
            act.using(priority=10)


class SettingsTests(TestCase):
    def test_a_pattern_overrides_the_defaults_and_the_decorator_overrides_both(self) -> None:
        given = {
            "task_defaults": {"timeout": "1m", "give_up_after": "1h", "max_attempts": 9},
            "task_options": {
                "djangoshop.>": {"timeout": "2m", "retry_delay": "1m", "on_dead": "djangoshop.tasks.echo"},
                "*.tasks.act": {"timeout": "3m"},
                "djangoshop.*": {"timeout": "4m"},
            },
        }
        names = ("give_up_after", "retry_delay", "timeout", "max_attempts", "on_dead")
        self.assertEqual([options_of(act, given)[name] for name in names], ["1h", "1m", "3m", 2, echo])

    @with_backend(OPTIONS={"task_options": {"djangoshop.tasks.echo": {"key": "first"}}})
    def test_the_settings_also_apply_when_a_task_is_enqueued(self) -> None:
        echo.enqueue(7)
        self.assertEqual([job.key for job in enqueued()], ["7"])


def forgotten() -> None: ...


class CheckTests(SimpleTestCase):
    def test_a_correct_project_has_no_problems(self) -> None:
        self.assertEqual(problems(), [])

    @modify_settings(INSTALLED_APPS={"remove": "jetbox.django"})
    def test_a_missing_app_is_reported(self) -> None:
        self.assertEqual(problems(), ["jetbox.W001"])

    @with_backend(QUEUES=["default"])
    def test_a_missing_queue_is_reported(self) -> None:
        with patch.dict(sys.modules):
            del sys.modules["djangoshop.tasks"]
            self.assertEqual(problems(), ["jetbox.E001"])

    def test_a_schedule_on_a_function_that_is_not_a_task_is_reported(self) -> None:
        with patch.dict(triggered):
            options(cron="@daily")(forgotten)
            [problem] = run_checks()
        self.assertRegex(f"{problem.id} {problem.msg}", "jetbox.E003 .*forgotten has the option cron")

    def test_an_unknown_option_of_a_task_is_an_error(self) -> None:
        unknown: Any = {"max_retries": 3}
        with patch("jetbox.django._checks.discover", lambda: options(**unknown)(forgotten)):
            self.assertEqual(problems(), ["jetbox.E003"])

    @with_backend(OPTIONS={"concurrency": {"blk": 2}})
    def test_a_misspelled_queue_is_reported(self) -> None:
        self.assertEqual(problems(), ["jetbox.W003"])

    def test_an_invalid_option_is_named(self) -> None:
        invalid = {"timeout": 360, "max_attempts": 0, "cron": "daily", "tmeout": "1m", "key": "missing", "next": 1}
        for name, value in invalid.items():
            with self.subTest(name), with_backend(OPTIONS={"task_options": {"*.*.echo": {name: value}}}):
                [problem] = run_checks()
                self.assertEqual(problem.id, "jetbox.E003")
                self.assertRegex(problem.msg, f"djangoshop.tasks.echo .*{name}")

    @with_backend(OPTIONS={"task_defaults": {"at_once": 0, "per_second": 0}})
    def test_zero_is_accepted_for_no_limit(self) -> None:
        self.assertEqual(problems(), [])

    def test_every_form_of_a_duration_is_accepted(self) -> None:
        for duration in ("500ms", "1h30m", "1.5h", "14d", None):
            with self.subTest(duration), with_backend(OPTIONS={"task_defaults": {"give_up_after": duration}}):
                self.assertEqual(problems(), [])

    def test_an_option_that_only_the_worker_refuses_is_reported(self) -> None:
        step = {"next": "djangoshop.tasks.echo"}
        invalid: dict[str, Any] = {
            "cycle": {"task_options": {"*.*.echo": step}},
            "61": {"task_options": {"*.*.echo": {"cron": "61 * * * *"}}},
            "Mars": {"task_options": {"*.*.echo": {"cron": "0 3 * * *", "time_zone": "Mars/Olympus"}}},
            "matches no job": {"rules": {"missing.*": {"ordered": True}}},
            "dashboard": {"dashboard": "invalid"},
            "concurrency": {"concurrency": {"default": -1}},
        }
        for reason, given in invalid.items():
            with self.subTest(reason), with_backend(OPTIONS=given):
                [problem] = run_checks()
                self.assertRegex(f"{problem.id} {problem.msg}", f"(?s)jetbox.E003 .*{reason}")

    @with_backend(OPTIONS={"task_defaults": {"on_dead": "djangoshop.tasks.echo"}})
    def test_a_default_on_dead_does_not_apply_to_its_target(self) -> None:
        given = settings.TASKS["default"]["OPTIONS"]
        self.assertEqual(
            ([options_of(task, given).get("on_dead") for task in (act, echo)], problems()), ([echo, None], [])
        )

    def test_a_project_without_tasks_has_no_problems(self) -> None:
        with override_settings(TASKS={"empty": {"BACKEND": "jetbox.django.Backend"}}):
            self.assertEqual(problems(), [])

    def test_a_missing_binary_is_only_a_warning(self) -> None:
        with patch.dict(os.environ, JETBOX_BINARY="missing"):
            self.assertEqual(problems(), ["jetbox.W007"])

    @with_backend(OPTIONS={"proceses": 2})
    def test_an_unknown_option_of_the_backend_is_reported(self) -> None:
        self.assertEqual(problems(), ["jetbox.E003"])

    @with_backend(OPTIONS={"task_options": {"djangoshop.*": {"timeout": "1h"}}})
    def test_a_pattern_without_tasks_is_reported(self) -> None:
        self.assertEqual(problems(), ["jetbox.E004"])

    @override_settings(TIME_ZONE="Europe/Berlin")
    def test_a_cron_without_a_time_zone_is_reported(self) -> None:
        [problem] = run_checks()
        self.assertRegex(f"{problem.id} {problem.msg}", "jetbox.E003 .*time_zone='Europe/Berlin'")
        with with_backend(OPTIONS={"task_defaults": {"time_zone": "UTC"}}):
            self.assertEqual(problems(), [])

    @modify_settings(INSTALLED_APPS={"append": "django.contrib.contenttypes"})
    @with_backend(OPTIONS={"database": "direct"})
    def test_models_in_another_database_are_reported(self) -> None:
        self.assertEqual(problems(), ["jetbox.E005"])
