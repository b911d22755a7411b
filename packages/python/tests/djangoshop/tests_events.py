"""Tasks that listen to events. They run in a database that Django has created."""

import json
import os
import subprocess
import sys
from io import StringIO
from typing import Any
from unittest.mock import patch

from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connection
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings
from psycopg.conninfo import make_conninfo

from jetbox import JetboxError
from jetbox.django import enqueued, options, publish, register_listeners

from .tasks import echo, pay, ship
from .tests import rows, with_backend

STORED = "SELECT subject, pattern, program FROM jetbox.listener"


def listening(task: Any, **more: Any) -> Any:
    given = {"task_options": {task.module_path: {"listen": ["orders.>"], **more}}}
    return with_backend(OPTIONS=given | {"config": {"worker": {"consumer": "shop"}}})


def store(task: Any) -> None:
    listeners = json.dumps([{"subject": f"jobs.{task.module_path}", "pattern": "orders.>"}])
    rows(f"SELECT jetbox.store_listeners('shop', '{listeners}')")


def migrate() -> str:
    """Run migrate as it runs outside of tests, and return its output."""
    output = StringIO()
    with patch("jetbox.django.apps._is_testing", return_value=False):
        call_command("migrate", verbosity=0, stdout=output)
    return output.getvalue()


class PublishTests(TestCase):
    @listening(echo)
    def test_an_event_reaches_a_task_before_its_first_worker_and_stores_no_listener(self) -> None:
        ids = publish("orders.placed", {}, key="ada")
        self.assertEqual([(job.id, job.name, job.key) for job in enqueued()], [(ids[0], echo.module_path, "ada")])
        self.assertEqual((publish("other.placed", {}), rows(STORED)), ([], []))

    def test_an_event_reaches_a_task_that_only_the_views_import(self) -> None:
        with override_settings(TASKS={"web": {"BACKEND": "jetbox.django.Backend"}}, ROOT_URLCONF="djangoshop.views"):
            publish("pages.viewed", {}, backend="web")
            self.assertEqual([job.name for job in enqueued(backend="web")], ["djangoshop.views.count"])

    @listening(echo)
    def test_the_tasks_are_not_collected_for_each_event(self) -> None:
        publish("orders.placed", {})
        with patch("jetbox.django._backend.discover") as discover, self.assertNumQueries(1):
            publish("orders.paid", {})
        discover.assert_not_called()

    @listening(echo)
    def test_an_event_gives_one_job_while_a_task_is_being_renamed(self) -> None:
        store(ship)
        publish("orders.placed", {})
        self.assertEqual([job.name for job in enqueued()], [ship.module_path])

    @listening(echo)
    def test_register_listeners_also_serves_events_from_sql(self) -> None:
        register_listeners()
        register_listeners()
        rows("SELECT jetbox.publish('orders.placed', '{}')")
        publish("orders.paid", {})
        self.assertEqual([job.name for job in enqueued()], [echo.module_path] * 2)


class MigrateTests(TransactionTestCase):
    def setUp(self) -> None:
        self.addCleanup(connection.cursor().execute, "TRUNCATE jetbox.listener, jetbox.known_listener")

    def test_the_command_stores_the_listeners_of_the_config(self) -> None:
        handler = {"subject": "jobs.search", "listen": ["orders.>"], "exec": ["true"]}
        url = make_conninfo(os.environ["DATABASE_URL"], dbname=connection.settings_dict["NAME"])
        env = {"DATABASE_URL": url, "CONFIG": json.dumps({"worker": {"handlers": [handler]}})}
        subprocess.run([sys.executable, "-m", "django", "migrate", "-v0"], env=os.environ | env, check=True)
        self.assertEqual(rows(STORED), [("jobs.search", "orders.>", "worker")])

    @listening(echo)
    def test_migrate_stores_the_listener_of_a_task_once(self) -> None:
        self.assertEqual(migrate() + migrate(), "")
        self.assertEqual(rows(STORED), [(f"jobs.{echo.module_path}", "orders.>", "shop")])

    @listening(echo)
    def test_migrate_explains_a_possible_rename_and_does_not_fail(self) -> None:
        store(ship)
        self.assertRegex(migrate(), f"skipped a listener: .*echo.*listener remove jobs.{ship.module_path}")
        self.assertEqual(rows(STORED), [(f"jobs.{ship.module_path}", "orders.>", "shop")])

    @listening(echo)
    def test_nothing_is_stored_by_a_test_runner_or_by_flush(self) -> None:
        call_command("migrate", verbosity=0)
        with patch("jetbox.django.apps._is_testing", return_value=False):
            call_command("flush", verbosity=0, interactive=False)
        self.assertEqual(rows(STORED), [])

    @listening(echo)
    def test_migrate_only_warns_if_the_schema_cannot_store_listeners(self) -> None:
        connection.cursor().execute("ALTER FUNCTION jetbox.store_listeners RENAME TO missing")
        self.addCleanup(connection.cursor().execute, "ALTER FUNCTION jetbox.missing RENAME TO store_listeners")
        with self.assertLogs("jetbox", "WARNING") as logs:
            migrate()
        self.assertRegex(logs.output[-1], "listeners were not stored.*out of date")

    @listening(echo)
    def test_migrate_only_warns_if_the_user_may_not_store_listeners(self) -> None:
        connection.cursor().execute("GRANT SELECT ON django_migrations TO jetbox_producer; SET ROLE jetbox_producer")
        self.addCleanup(connection.cursor().execute, "RESET ROLE")
        with self.assertLogs("jetbox", "WARNING") as logs:
            migrate()
        self.assertRegex(logs.output[-1], "listeners were not stored.*GRANT jetbox_worker")

    @with_backend(OPTIONS={"concurrency": 3})
    def test_migrate_only_warns_if_the_tasks_cannot_be_imported(self) -> None:
        with patch("jetbox.django._backend.discover", side_effect=ImportError), self.assertLogs("jetbox", "WARNING"):
            migrate()


class RefusalTests(SimpleTestCase):
    def test_a_listener_cannot_have_an_option_that_only_enqueue_applies(self) -> None:
        def index(page: int) -> None: ...

        for option, value in {"key": "page", "unique": "page", "wait": "1m", "longest_wait": "1m"}.items():
            given: Any = {"listen": ["pages.>"], option: value}
            with self.subTest(option), self.assertRaisesRegex(JetboxError, rf"index .*listen and {option},.*using\("):
                options(**given)(index)

    def test_the_options_are_also_refused_if_the_settings_have_one_or_both(self) -> None:
        for task, more in ((pay, {}), (echo, {"key": "first"})):
            with self.subTest(task.name), listening(task, **more):
                [problem] = run_checks()
                self.assertRegex(f"{problem.id} {problem.msg}", f"E003 .*{task.module_path} .*Pass key= to publish")

    def test_none_overrides_an_option_that_a_pattern_has_given_to_a_listener(self) -> None:
        wide = {"key": "first", "unique": "first", "wait": "1m"}
        narrow = dict.fromkeys(wide) | {"listen": ["orders.>"]}
        with with_backend(OPTIONS={"task_options": {"*.*.echo": wide, echo.module_path: narrow}}):
            self.assertEqual(run_checks(), [])
