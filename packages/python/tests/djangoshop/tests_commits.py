"""Tests of the COMMIT that is sent together with a task's answer."""

import asyncio
import json
from collections.abc import Callable
from typing import Any
from unittest import skipUnless
from unittest.mock import patch

from django.db import DatabaseError, connection, connections, transaction
from django.test import TransactionTestCase

from jetbox import Jetbox, Job
from jetbox._threads import Threads
from jetbox.django._database import DjangoDatabase


def execute(sql: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None


def write() -> None:
    execute("INSERT INTO written VALUES (1)")


@skipUnless(connection.Database.__name__ == "psycopg", "psycopg2 sends each statement by itself")
class CommitTests(TransactionTestCase):
    def setUp(self) -> None:
        execute("CREATE TABLE written (n int)")
        self.addCleanup(execute, "DROP TABLE written")

    def attempt(self, work: Callable[[], object]) -> Any:
        """Run work as a transactional job, and return the reply to the daemon."""
        jobs: Jetbox[Any] = Jetbox(DjangoDatabase("default"))

        @jobs.transactional("committing")
        def committing(job: Job, tx: Any) -> None:
            work()

        lines: list[str] = []
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        job_id = execute("SELECT jetbox.enqueue('jobs.committing', '{}')::text")
        job = {"handler": "jobs.committing", "headers": {}, "payload": {}, "attempt": 1, "idempotency_key": ""}
        Threads(jobs._handlers, lines.append, loop, inline=True).start(job | {"call": 1, "id": job_id})
        return json.loads(lines[-1])

    def test_the_callbacks_run_after_the_commit(self) -> None:
        seen: list[object] = []

        def work() -> None:
            write()
            transaction.on_commit(lambda: seen.append(execute("SELECT pg_current_xact_id_if_assigned()")))

        self.assertEqual((self.attempt(work)["type"], seen), ("done", [None]))
        self.assertEqual(execute("SELECT count(*) FROM written"), 1)

    def test_a_lock_timeout_of_a_deferred_trigger_is_a_failure_and_not_a_cancellation(self) -> None:
        execute("""CREATE FUNCTION pg_temp.refuse() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN RAISE lock_not_available; END $$;
            CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON written INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION pg_temp.refuse()""")
        reply = self.attempt(write)
        self.assertEqual(reply["type"], "failed")
        self.assertRegex(reply["error"]["type"], "OperationalError$")

    def test_a_backend_that_overrides_commit_can_still_prevent_it(self) -> None:
        with patch.object(type(connections["default"]), "_commit", side_effect=DatabaseError("refused")):
            self.assertEqual(self.attempt(write)["error"]["message"], "refused")
        self.assertEqual(execute("SELECT count(*) FROM written"), 0)

    def test_a_task_that_leaves_a_block_of_the_driver_open_does_not_commit(self) -> None:
        blocks: list[Any] = []

        def work() -> None:
            write()
            blocks.append(connection.connection.transaction())
            blocks[0].__enter__()

        self.assertEqual(self.attempt(work)["type"], "failed")
        self.assertEqual(execute("SELECT count(*) FROM written"), 0)
