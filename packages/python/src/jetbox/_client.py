"""What an application can do with jobs inside its own transactions."""

import asyncio
import time
from collections.abc import Iterable, Sequence
from contextlib import AsyncExitStack
from datetime import datetime
from typing import Generic, Unpack
from zoneinfo import ZoneInfo

from ._coroutines import complete, enter
from ._database import SQL, AsyncDatabase, Database, Tx, is_asynchronous, transaction
from ._enqueue import EnqueueMiddleware, JobID, NewJob, Overlap, Producer, PublishOptions, new_job, timestamp
from ._events import Listeners
from ._outcomes import JetboxError
from ._status import JobStatus, checked, pauses, read_status

_CANCEL = "SELECT jetbox.cancel(%s::text::uuid)::text"
_CANCEL_EACH = "SELECT unnest(jetbox.cancel_each(string_to_array(%s::text, ',')::uuid[]))::text"
_RESCHEDULE = "SELECT jetbox.reschedule(%s::text::uuid, %s::text::timestamptz)::text"
_REMOVE_SCHEDULE = "DELETE FROM jetbox.repeat WHERE name = %s::text RETURNING name"


class Client(Generic[Tx]):
    """Each change takes effect only if tx commits. The methods with the prefix a are for asynchronous adapters."""

    def __init__(
        self,
        db: Database[Tx] | AsyncDatabase[Tx],
        around_enqueue: Sequence[EnqueueMiddleware],
        listeners: Listeners | None = None,
    ) -> None:
        self._db, self._producer, self._listeners = db, Producer(around_enqueue), listeners or Listeners({})

    def _sql(self, tx: Tx) -> SQL:
        return SQL(self._db, tx, False)

    def _asql(self, tx: Tx) -> SQL:
        return SQL(self._db, tx, True)

    def enqueue_many(self, tx: Tx, jobs: Iterable[NewJob]) -> list[str]:
        """Enqueue jobs in one statement, and return their IDs. If a job is invalid, none is enqueued."""
        return complete(self._producer.many(self._sql(tx), jobs))

    async def aenqueue_many(self, tx: Tx, jobs: Iterable[NewJob]) -> list[str]:
        return await self._producer.many(self._asql(tx), jobs)

    def publish(self, tx: Tx, subject: str, payload: object, **options: Unpack[PublishOptions]) -> list[str]:
        """Enqueue one job for each handler that listens to the event, and return their IDs. The payload is JSON."""
        event = new_job(subject, payload, None, options, None)
        return complete(self._producer.publish(self._sql(tx), event, self._listeners))

    async def apublish(self, tx: Tx, subject: str, payload: object, **options: Unpack[PublishOptions]) -> list[str]:
        event = new_job(subject, payload, None, options, None)
        return await self._producer.publish(self._asql(tx), event, self._listeners)

    def after(self, tx: Tx, ids: Iterable[JobID], job: NewJob) -> str:
        """Enqueue a job that runs when the jobs in ids have ended with any outcome. tx must have enqueued them."""
        return complete(self._producer.after(self._sql(tx), ids, job))

    async def aafter(self, tx: Tx, ids: Iterable[JobID], job: NewJob) -> str:
        return await self._producer.after(self._asql(tx), ids, job)

    def every(
        self, tx: Tx, name: str, cron: str, job: NewJob, *, time_zone: str | ZoneInfo = "UTC", overlap: Overlap = "skip"
    ) -> None:
        """Add or change the named schedule, which enqueues job periodically."""
        complete(self._producer.every(self._sql(tx), name, cron, job, time_zone, overlap))

    async def aevery(
        self, tx: Tx, name: str, cron: str, job: NewJob, *, time_zone: str | ZoneInfo = "UTC", overlap: Overlap = "skip"
    ) -> None:
        await self._producer.every(self._asql(tx), name, cron, job, time_zone, overlap)

    def remove_schedule(self, tx: Tx, name: str) -> bool:
        """Remove a schedule that was added with every(). Returns False if it does not exist."""
        return bool(complete(self._sql(tx)(_REMOVE_SCHEDULE, name)))

    async def aremove_schedule(self, tx: Tx, name: str) -> bool:
        return bool(await self._asql(tx)(_REMOVE_SCHEDULE, name))

    def cancel(self, tx: Tx, job_id: JobID) -> bool:
        """Cancel a job. Returns False if it has already ended or is unknown."""
        return complete(self._sql(tx)(_CANCEL, checked(job_id))) == ["true"]

    async def acancel(self, tx: Tx, job_id: JobID) -> bool:
        return await self._asql(tx)(_CANCEL, checked(job_id)) == ["true"]

    def cancel_each(self, tx: Tx, job_ids: Iterable[JobID]) -> list[str]:
        """Like cancel for many jobs, in one statement. Returns the IDs of the jobs that it has cancelled, sorted."""
        return complete(self._sql(tx)(_CANCEL_EACH, ",".join(map(checked, job_ids))))

    async def acancel_each(self, tx: Tx, job_ids: Iterable[JobID]) -> list[str]:
        return await self._asql(tx)(_CANCEL_EACH, ",".join(map(checked, job_ids)))

    def reschedule(self, tx: Tx, job_id: JobID, run_at: datetime) -> bool:
        """Move a job that was enqueued with run_at. Returns False if it is no longer scheduled."""
        return complete(self._sql(tx)(_RESCHEDULE, checked(job_id), timestamp(run_at))) == ["true"]

    async def areschedule(self, tx: Tx, job_id: JobID, run_at: datetime) -> bool:
        return await self._asql(tx)(_RESCHEDULE, checked(job_id), timestamp(run_at)) == ["true"]

    def status(self, tx: Tx, job_id: JobID) -> JobStatus:
        """Return the status of a job, or of the job into which it was merged. This needs the role jetbox_api."""
        return complete(read_status(self._sql(tx), job_id))

    async def astatus(self, tx: Tx, job_id: JobID) -> JobStatus:
        return await read_status(self._asql(tx), job_id)

    def wait_for(self, job_id: JobID, *, timeout: float, tx: Tx | None = None) -> JobStatus:
        """Return the status of a job once it has ended with any outcome, or raise TimeoutError after timeout seconds.

        Without tx, no connection is held between polls.
        """
        pause = pauses(job_id, timeout)
        while not (status := complete(self._poll(job_id, tx, False))).is_finished:
            time.sleep(next(pause))
        return status

    async def await_for(self, job_id: JobID, *, timeout: float, tx: Tx | None = None) -> JobStatus:
        pause = pauses(job_id, timeout)
        while not (status := await self._poll(job_id, tx, True)).is_finished:
            await asyncio.sleep(next(pause))
        return status

    async def _poll(self, job_id: JobID, tx: Tx | None, asynchronous: bool) -> JobStatus:
        if not asynchronous and is_asynchronous(self._db):
            raise JetboxError("the database adapter is asynchronous: use await_for, not wait_for")
        async with AsyncExitStack() as stack:
            if tx is None:
                tx = await enter(stack, transaction(self._db))
            status = await read_status(SQL(self._db, tx, asynchronous), job_id)
        return status
