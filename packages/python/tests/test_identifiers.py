"""Once keys, IDs, the names of schedules, and the errors about them."""

from typing import Any
from uuid import UUID, uuid4

import adapters
import psycopg
from sqlalchemy.exc import IntegrityError
from support import DatabaseTest, eventually, working

from jetbox import Jetbox, JetboxError, Job


class IdentifierTests(DatabaseTest):
    def setUp(self) -> None:
        super().setUp()
        self.ran: list[tuple[str, int]] = []

        def handler(job: Job, n: int) -> None:
            self.ran.append((job.name, n))

        self.charge, self.ship = (self.jobs.job(f"once.{name}")(handler) for name in ("charge", "ship"))

    def test_a_once_key_is_scoped_to_its_kind_of_job_and_an_id_may_have_any_age(self) -> None:
        order, old = str(uuid4()), UUID("016f5e66-e800-7000-8000-000000000001")  # a UUIDv7 from 2020
        ids = [task.using(once_key=order).enqueue(self.tx, 1) for task in (self.charge, self.ship, self.charge)]
        self.assertEqual((ids[0] == ids[1], ids[0] == ids[2]), (False, True))
        self.assertEqual(self.charge.using(id=old).enqueue(self.tx, 2), str(old))
        self.tx.commit()
        with self.db.pool, working(self.jobs):
            for job_id in (*ids, str(old)):
                self.assertEqual(self.jobs.wait_for(job_id, timeout=60).state, "done")
            eventually(lambda: len(self.ran) >= 3)
        self.assertEqual(sorted(self.ran), [("once.charge", 1), ("once.charge", 2), ("once.ship", 1)])

    def test_a_once_key_is_refused_where_it_cannot_apply(self) -> None:
        job = self.charge.using(once_key="").prepare(1)
        self.assertRaisesRegex(JetboxError, "once_key", self.jobs.after, self.tx, [], job)
        self.assertRaisesRegex(JetboxError, "once_key", self.jobs.every, self.tx, "nightly", "@daily", job)
        both = self.charge.using(once_key="a", id=uuid4())
        self.assertRaisesRegex(psycopg.IntegrityError, "both an ID and a once key", both.enqueue, self.tx, 1)

    def test_replacing_the_schedule_of_another_kind_of_job_is_a_warning(self) -> None:
        with self.assertNoLogs("jetbox"):
            for n in range(2):
                self.jobs.every(self.tx, "nightly", "@daily", self.charge.prepare(n))
        with self.assertLogs("jetbox", "WARNING") as logs:
            self.jobs.every(self.tx, "nightly", "@daily", self.ship.prepare(1))
        self.assertRegex(logs.output[0], "nightly of job once.charge was replaced by one of job once.ship")
        self.assertEqual(
            self.tx.execute("SELECT subject FROM jetbox.repeat WHERE name = 'nightly'").fetchall(),
            [("jobs.once.ship",)],
        )

    def test_a_bad_name_of_a_schedule_gets_a_sentence(self) -> None:
        with self.assertRaisesRegex(psycopg.IntegrityError, "^the name of the schedule is invalid: .*before a UUID$"):
            self.jobs.every(self.tx, "a b", "@daily", self.charge.prepare(1))

    def test_a_bad_header_gets_a_sentence_without_the_payload(self) -> None:
        db = adapters.create("sqlalchemy")
        jobs: Jetbox[Any] = Jetbox(db)
        task = jobs.job("headed")(lambda job, text: None).using(headers={"Status": "new"})
        with self.assertRaisesRegex(IntegrityError, "a header has a reserved name") as raised, db.transaction() as tx:
            task.enqueue(tx, "confidential")
        self.assertNotRegex(str(raised.exception), "constraint|confidential")
