"""A kind of job, as the code that enqueues it sees it."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any, Generic, ParamSpec, Self

from ._coroutines import complete
from ._database import SQL, AsyncDatabase, Database, Tx
from ._definition import Definition
from ._enqueue import EnqueueOptions, JobID, NewJob, Producer, new_job
from ._job import Options
from ._priority import check_priority

P = ParamSpec("P")


class JobOptions(Options, total=False):
    queue: str
    priority: int
    """The priority of jobs of this kind, unless they are enqueued with another one. It needs a limit."""
    next: "Task[Any, ...]"
    """Runs after this job has succeeded, with its result as the payload and the same key."""
    on_declined: "Task[Any, ...]"
    on_dead: "Task[Any, ...]"


@dataclass(frozen=True, eq=False)
class Task(Generic[Tx, P]):
    """A kind of job, as returned by the decorators Jetbox.job and Jetbox.transactional."""

    _db: Database[Tx] | AsyncDatabase[Tx]
    _producer: Producer
    _definition: Definition
    _options: dict[str, Any] = field(default_factory=dict)
    _missing_limit: str | None = None

    @property
    def subject(self) -> str:
        return self._definition.subject

    def using(
        self,
        *,
        key: str | None = None,
        run_at: datetime | None = None,
        expires_at: datetime | None = None,
        priority: int | None = None,
        unique_key: str | None = None,
        headers: Mapping[str, str] | None = None,
        once_key: str | None = None,
        id: JobID | None = None,
        wait: timedelta | str | None = None,
        longest_wait: timedelta | str | None = None,
    ) -> Self:
        """Return a copy that enqueues jobs with these settings, which EnqueueOptions describes."""
        check_priority(self._definition.name, priority, self._missing_limit)
        given = EnqueueOptions(
            key=key,
            run_at=run_at,
            expires_at=expires_at,
            priority=priority,
            unique_key=unique_key,
            once_key=once_key,
            headers=headers,
            id=id,
            wait=wait,
            longest_wait=longest_wait,
        )
        return replace(self, _options=self._options | {k: v for k, v in given.items() if v is not None})

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> NewJob:
        """Return a job for enqueue_many, after or every, without enqueueing it."""
        kind = self._definition
        return new_job(kind.name, *kind.parameters.store(args, kwargs), self._options, kind.options.get("priority"))

    def enqueue(self, tx: Tx, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Enqueue a job as part of the transaction tx, and return its ID. The job runs only if tx commits."""
        return complete(self._producer.one(SQL(self._db, tx, False), self.prepare(*args, **kwargs)))

    async def aenqueue(self, tx: Tx, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Like enqueue, for an asynchronous adapter."""
        return await self._producer.one(SQL(self._db, tx, True), self.prepare(*args, **kwargs))
