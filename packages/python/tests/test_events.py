"""Events, which become one job for each handler that listens."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import psycopg
from support import DatabaseTest, working

from jetbox import Jetbox, JetboxError, Job, NewJob


def describe(job: Job, order: int) -> list[object]:
    return [order, job.key, job.headers.get("Event-Subject")]


class EventTests(DatabaseTest):
    def test_an_event_runs_each_job_that_listens_to_it_in_a_test_and_in_a_worker(self) -> None:
        jobs: Jetbox[Any] = Jetbox(self.db)
        mail = jobs.job("events.mail", listen=["orders.placed"])(describe)
        jobs.job("events.search", listen=["orders.>"])(describe)
        self.assertEqual(self.jobs.publish(self.tx, "orders.placed", {"order": 7}), [])  # it defines no listener
        jobs.register_listeners(self.tx)
        self.jobs.publish(self.tx, "orders.placed", {"order": 7})
        self.assertEqual([job.name for job in jobs.run_enqueued(self.tx)], ["events.mail", "events.search"])
        self.tx.rollback()

        first = mail.enqueue(self.tx, 1)
        self.tx.commit()
        with self.db.pool, working(jobs):
            jobs.wait_for(first, timeout=60)  # the worker has started
            [paid] = jobs.publish(self.tx, "orders.paid", {"order": 7}, key="ada")
            self.tx.commit()
            self.assertEqual(jobs.wait_for(paid, timeout=60).result, [7, "ada", "orders.paid"])


class ListenerTests(DatabaseTest):
    def setUp(self) -> None:
        super().setUp()
        self.jobs.job("users.greet", listen=["users.*"])(describe)

    def store(self, name: str, program: str = "worker") -> None:
        listeners = json.dumps([{"subject": f"jobs.{name}", "pattern": "users.*"}])
        self.tx.execute("SELECT jetbox.store_listeners(%s, %s::jsonb)", [program, listeners])

    def reached(self, jobs: Jetbox[Any], event: str = "users.joined") -> list[str]:
        ids = jobs.publish(self.tx, event, {})
        return sorted(job.name for job in jobs.enqueued(self.tx) if job.id in ids)

    def test_an_event_reaches_a_listener_before_its_first_worker_and_stores_nothing(self) -> None:
        self.assertEqual(self.reached(self.jobs), ["users.greet"])
        self.assertEqual(self.reached(self.jobs, "users.joined.late"), [])
        self.assertEqual(self.reached(Jetbox(self.db)), [])

    def test_an_event_reaches_a_listener_in_the_config_under_the_subject_that_middleware_gives_it(self) -> None:
        @contextmanager
        def rename(events: Sequence[NewJob]) -> Iterator[None]:
            events[0].name = "users.left"
            yield

        config = {"worker": {"handlers": [{"subject": "jobs.audit", "listen": ["users.left"], "sql": "audit"}]}}
        self.assertEqual(self.reached(Jetbox(self.db, config=config, around_enqueue=[rename])), ["audit"])

    def test_an_event_does_not_reach_a_listener_that_has_ended(self) -> None:
        self.store("users.greet")
        self.tx.execute("SELECT jetbox.remove_listener('jobs.users.greet')")
        self.assertEqual(self.reached(self.jobs), [])

    def test_an_event_gives_one_job_during_a_rename_and_two_for_two_programs(self) -> None:
        self.store("users.welcome")
        self.assertEqual(self.reached(self.jobs), ["users.welcome"])
        other: Jetbox[Any] = Jetbox(self.db, config={"worker": {"consumer": "other"}})
        other.job("users.greet", listen=["users.*"])(describe)
        self.assertEqual(self.reached(other), ["users.greet", "users.welcome"])

    def test_a_listener_that_is_added_in_every_way_gets_one_job(self) -> None:
        self.store("users.greet")
        for _ in range(2):
            self.jobs.register_listeners(self.tx)
            self.tx.execute("INSERT INTO jetbox.listener VALUES ('jobs.users.greet', 'users.*')")
        self.assertEqual(len(self.jobs.publish(self.tx, "users.joined", {})), 1)

    def test_a_single_string_is_refused_as_listen(self) -> None:
        with self.assertRaisesRegex(JetboxError, "listen of the job wrong .* list"):
            self.jobs.job("wrong", listen="users.>")(describe)

    def test_run_raises_the_whole_explanation_of_a_possible_rename(self) -> None:
        self.store("users.welcome")
        self.tx.commit()
        self.addCleanup(self.tx.commit)
        self.addCleanup(self.tx.execute, "SELECT jetbox.remove_listener('jobs.users.welcome')")
        fixes = r"keep the subject jobs.users.welcome, .*listener remove jobs.users.welcome.*\(worker.consumer\)"
        with self.db.pool, self.assertRaisesRegex(JetboxError, f"jobs.users.greet cannot begin to listen.*{fixes}"):
            self.jobs.run()

    def test_an_event_on_the_subject_of_a_handler_is_an_error_that_names_enqueue(self) -> None:
        jobs: Jetbox[Any] = Jetbox(self.db)
        jobs.job("events.unstarted")(describe)
        with self.assertRaisesRegex(psycopg.IntegrityError, "use enqueue instead of publish$"):
            jobs.publish(self.tx, "jobs.events.unstarted", {})
        self.tx.rollback()
        first = jobs.job("events.direct")(describe).enqueue(self.tx, 1)
        self.tx.commit()
        with self.db.pool, working(jobs):
            jobs.wait_for(first, timeout=60)  # the worker has started
            with self.assertRaisesRegex(psycopg.IntegrityError, "use enqueue instead of publish$"):
                Jetbox(self.db).publish(self.tx, "jobs.events.direct", {})
