"""Cancelling many jobs in one call."""

import unittest
from datetime import UTC, datetime
from typing import Any
from uuid import UUID, uuid4

import adapters
from support import DatabaseTest

from jetbox import Jetbox

RUN_AT = datetime(2099, 1, 1, tzinfo=UTC)


class CancelEachTests(DatabaseTest):
    def setUp(self) -> None:
        super().setUp()
        self.task = self.jobs.job("unwanted")(lambda job: None)

    def test_it_returns_the_jobs_that_it_has_cancelled(self) -> None:
        scheduled = self.task.using(run_at=RUN_AT).enqueue(self.tx)
        waiting, kept = self.task.enqueue(self.tx), self.task.enqueue(self.tx)
        cancelled: list[str] = self.jobs.cancel_each(self.tx, (scheduled, uuid4(), waiting, UUID(waiting)))
        self.assertEqual(cancelled, sorted([scheduled, waiting]))
        self.assertEqual((self.jobs.cancel_each(self.tx, [waiting]), self.jobs.cancel_each(self.tx, [])), ([], []))
        self.assertEqual([job.id for job in self.jobs.run_enqueued(self.tx)], [kept])

    def test_an_invalid_id_cancels_nothing_and_leaves_the_transaction_usable(self) -> None:
        job_id = self.task.enqueue(self.tx)
        for ids in ([job_id, "nonsense"], job_id):
            self.assertRaisesRegex(ValueError, "must be a UUID", self.jobs.cancel_each, self.tx, ids)
        self.assertEqual([job.id for job in self.jobs.enqueued(self.tx)], [job_id])


class AsyncCancelEachTests(unittest.IsolatedAsyncioTestCase):
    async def test_it_is_rolled_back_with_its_transaction(self) -> None:
        db = adapters.create("async-psycopg")
        jobs: Jetbox[Any] = Jetbox(db)
        task = jobs.job("unwanted")(lambda job: None).using(run_at=RUN_AT)
        async with db.pool, db.pool.connection() as tx:
            ids = [await task.aenqueue(tx) for _ in range(2)]
            for _ in range(2):
                async with tx.transaction(force_rollback=True):
                    self.assertEqual(await jobs.acancel_each(tx, [*ids, uuid4()]), sorted(ids))
            await tx.rollback()
