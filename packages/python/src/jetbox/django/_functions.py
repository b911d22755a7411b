"""Operations that django.tasks does not provide. Each function runs in the current transaction."""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Generic, Protocol, Unpack
from zoneinfo import ZoneInfo

from asgiref.sync import sync_to_async
from django.db import transaction

from .._enqueue import EnqueueOptions, JobID, Overlap, PublishOptions
from .._outcomes import JetboxError
from .._status import JobStatus, pauses
from .._task import P
from .._testing import EnqueuedJob
from ._backend import PreparedTask, backend_for
from ._framework import TaskResult
from ._options import options_of, time_zone_of


class _Task(Protocol[P]):
    def enqueue(self, *args: P.args, **kwargs: P.kwargs) -> Any: ...


@dataclass(frozen=True)
class ConfiguredTask(Generic[P]):
    """A task with the settings that were passed to using."""

    _task: Any
    _options: EnqueueOptions

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> PreparedTask:
        return backend_for(self._task.backend)._prepare(self._task, args, kwargs, self._options)

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskResult:
        return backend_for(self._task.backend)._enqueue(self.prepare(*args, **kwargs))

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskResult:
        return await sync_to_async(self.enqueue)(*args, **kwargs)


def using(task: _Task[P], /, **options: Unpack[EnqueueOptions]) -> ConfiguredTask[P]:
    """Return task with settings that Django's Task.using lacks. They take precedence over those in @options."""
    if unknown := options.keys() - EnqueueOptions.__optional_keys__:
        raise JetboxError(f"using has no option {min(unknown)}: see jetbox.EnqueueOptions")
    return ConfiguredTask(task, options)


def prepare(task: _Task[P], /, *args: P.args, **kwargs: P.kwargs) -> PreparedTask:
    """Return a call of task for enqueue_many, after or every, without enqueueing it."""
    return using(task).prepare(*args, **kwargs)


def enqueue_many(calls: Iterable[PreparedTask]) -> list[TaskResult]:
    """Enqueue tasks in one statement. If a task is invalid, none is enqueued."""
    if not (calls := list(calls)):
        return []
    if len({call.task.backend for call in calls}) > 1:
        raise JetboxError("the tasks use several backends: call enqueue_many once for each backend")
    backend = backend_for(calls[0].task.backend)
    backend.database.refuse_other_transaction()
    ids = backend._client().enqueue_many(None, [call.job for call in calls])
    return [backend._announce(call, job_id) for call, job_id in zip(calls, ids, strict=True)]


def publish(subject: str, payload: object, *, backend: str = "default", **options: Unpack[PublishOptions]) -> list[str]:
    """Enqueue each task that listens to the event, and return the IDs of those jobs. The payload is JSON."""
    chosen = backend_for(backend)
    chosen.database.refuse_other_transaction()
    return chosen._client(chosen._listeners()).publish(None, subject, payload, **options)


def after(results: Iterable[TaskResult], call: PreparedTask) -> TaskResult:
    """Enqueue a task that runs when others have ended with any outcome. Enqueue them in the same atomic block."""
    backend = backend_for(call.task.backend)
    if transaction.get_autocommit(backend.database.alias):
        raise JetboxError("after needs the transaction that has enqueued the other tasks: use transaction.atomic")
    return backend._announce(call, backend._client().after(None, [result.id for result in results], call.job))


def every(
    name: str, cron: str, call: PreparedTask, *, time_zone: str | ZoneInfo | None = None, overlap: Overlap = "skip"
) -> None:
    """Add or change the named schedule, which enqueues a task periodically. time_zone defaults to the task's option."""
    backend = backend_for(call.task.backend)
    zone = time_zone_of(call.task.module_path, time_zone or options_of(call.task, backend.options).get("time_zone"))
    backend.database.refuse_other_transaction()
    backend._client().every(None, name, cron, call.job, time_zone=zone, overlap=overlap)


def remove_schedule(name: str, *, backend: str = "default") -> bool:
    """Remove a schedule that was added with every(). Returns False if it does not exist."""
    return backend_for(backend)._client().remove_schedule(None, name)


def cancel(job_id: JobID, *, backend: str = "default") -> bool:
    """Cancel a task. Returns False if it has already ended or is unknown."""
    return backend_for(backend)._client().cancel(None, job_id)


def cancel_each(job_ids: Iterable[JobID], *, backend: str = "default") -> list[str]:
    """Like cancel for many tasks, in one statement. Returns the IDs of the tasks that it has cancelled, sorted."""
    return backend_for(backend)._client().cancel_each(None, job_ids)


def reschedule(job_id: JobID, run_at: datetime, *, backend: str = "default") -> bool:
    """Move a task that was enqueued with run_after. Returns False if it is no longer scheduled."""
    return backend_for(backend)._client().reschedule(None, job_id, run_at)


def status(job_id: JobID, *, backend: str = "default") -> JobStatus:
    """Return the state, progress, result and errors of a task. This needs the role jetbox_api."""
    return backend_for(backend)._client().status(None, job_id)


def wait_for(job_id: JobID, *, timeout: float, backend: str = "default") -> JobStatus:
    """Return the status of a task once it has ended with any outcome, or raise TimeoutError after timeout seconds."""
    pause = pauses(job_id, timeout)
    while not (current := status(job_id, backend=backend)).is_finished:
        time.sleep(next(pause))
    return current


def register_listeners(*, backend: str = "default") -> None:
    """For a TestCase: make the tasks with the option listen also receive the events that are published in SQL."""
    backend_for(backend).application().register_listeners(None)


def enqueued(*, backend: str = "default") -> list[EnqueuedJob]:
    """For a TestCase: list the tasks that the test has enqueued, except for those that run_enqueued has run."""
    return backend_for(backend).empty_application().enqueued(None)


def run_enqueued(*, until: datetime | None = None, backend: str = "default") -> list[EnqueuedJob]:
    """For a TestCase: run the tasks that the test has enqueued, including those that follow, and return them."""
    return backend_for(backend).application().run_enqueued(None, until=until)
