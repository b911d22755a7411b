"""Runs jobs inside the transaction that has enqueued them, without a daemon."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from ._database import Params
from ._job import Definition, Envelope, Job
from ._outcomes import JetboxError, encode, next_step

ENQUEUED_SQL = "SELECT row_to_json(j)::text FROM jetbox.enqueued() j"


@dataclass(frozen=True)
class EnqueuedJob:
    """A job that the current transaction has enqueued."""

    id: str
    name: str
    payload: Any
    key: str | None
    headers: Mapping[str, str]
    run_at: datetime | None

    def is_due(self, until: datetime | None) -> bool:
        return self.run_at is None or self.run_at <= (until or datetime.now()).astimezone()


class TestRunner:
    """The part of running jobs in a test that needs no I/O, which synchronous and asynchronous tests share."""

    def __init__(self, jobs: Mapping[str, Definition]) -> None:
        self._jobs = jobs
        self._finished: set[str] = set()

    def pending(self, rows: list[str]) -> list[EnqueuedJob]:
        """Return the jobs in the result of ENQUEUED_SQL that have not run yet."""
        return [
            EnqueuedJob(
                id=row["message_id"],
                name=row["subject"].removeprefix("jobs."),
                payload=row["payload"],
                key=row["key"],
                headers=row["headers"] or {},
                run_at=row["run_at"] and datetime.fromisoformat(row["run_at"]),
            )
            for row in map(json.loads, rows)
            if row["message_id"] not in self._finished
        ]

    def call(self, job: EnqueuedJob, tx: Any) -> Any:
        definition = self._jobs.get(f"jobs.{job.name}")
        if definition is None:
            raise JetboxError(f"the job {job.name} has no handler: import the module that defines it")
        context = Job(id=job.id, name=job.name, key=job.key, headers=job.headers, idempotency_key=f"test/{job.id}")
        return definition.call(context, tx if definition.transactional else None, job.payload)

    def finish(self, job: EnqueuedJob, result: Any) -> tuple[str, Params] | None:
        """Mark job as done, and return the statement that enqueues its next step, if it has one."""
        options = self._jobs[f"jobs.{job.name}"].options
        stored = json.loads(encode(result, options))
        self._finished.add(job.id)
        step = next_step(result, options)
        return Envelope(step, job.key).statement(stored) if step else None
