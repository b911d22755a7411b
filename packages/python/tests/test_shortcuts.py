"""Tests of the optimizations that save round trips and thread wake-ups."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from support import DatabaseTest, working

from jetbox import Jetbox, Job
from jetbox._threads import Threads
from jetbox.psycopg import Psycopg


class WithTenant(Psycopg):
    @contextmanager
    def transaction(self) -> Iterator[Any]:
        with super().transaction() as tx:
            tx.execute("SET LOCAL shop.tenant = 'ada'")
            yield tx


class ShortcutTests(DatabaseTest):
    def test_a_job_runs_in_the_transaction_that_a_subclass_opens(self) -> None:
        jobs: Jetbox[Any] = Jetbox(WithTenant(self.db.pool))

        @jobs.transactional("subclassed")
        def subclassed(job: Job, tx: Any) -> object:
            return tx.execute("SELECT current_setting('shop.tenant', true)").fetchone()[0]

        job_id = subclassed.enqueue(self.tx)
        self.tx.commit()
        with self.db.pool, working(jobs):
            self.assertEqual(jobs.wait_for(job_id, timeout=60).result, "ada")

    def test_a_job_does_not_start_if_its_cancellation_has_overtaken_it(self) -> None:
        @self.jobs.job("overtaken")
        def overtaken(job: Job) -> None: ...

        lines: list[str] = []
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        threads = Threads(self.jobs._handlers, lines.append, loop, inline=True)
        job = {"handler": "jobs.overtaken", "id": "", "headers": {}, "payload": {}, "attempt": 1, "idempotency_key": ""}
        threads.cancel(1)
        threads.start(job | {"call": 1})
        threads.start(job | {"call": 2})
        self.assertEqual([json.loads(line)["type"] for line in lines], ["deferred", "started", "done"])
