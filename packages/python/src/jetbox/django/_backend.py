"""Connects django.tasks to jetbox."""

import inspect
import json
from contextlib import nullcontext
from contextvars import ContextVar
from datetime import datetime
from functools import partial
from traceback import format_exception
from typing import Any
from uuid import UUID

from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import autodiscover_modules, import_string

from .._app import Jetbox
from .._database import query
from .._job import Definition, Envelope, Job, to_arguments, to_payload
from .._outcomes import Declined, JetboxError, Snooze
from .._testing import EnqueuedJob
from ._database import DjangoDatabase, fresh_connections
from ._options import options_of

# Django creates a backend for each thread, so these are kept here, by the backend's alias.
_tasks: dict[str, dict[str, Task]] = {}
_test_apps: dict[str, Jetbox[None]] = {}

_current_job: ContextVar[Job] = ContextVar("jetbox_job")

_STATUS_SQL = """
SELECT json_build_object('state', s.state, 'subject', s.subject, 'result', s.result, 'errors', s.errors,
    'changed_at', s.changed_at, 'payload', coalesce(
        (SELECT payload FROM jetbox.outbox WHERE message_id = s.id LIMIT 1),
        (SELECT payload FROM jetbox.scheduled WHERE message_id = s.id LIMIT 1),
        (SELECT payload FROM jetbox.dead_letter WHERE message_id = s.id LIMIT 1)))::text
FROM jetbox.job_status(ARRAY[%s::uuid]) s"""

_STATUSES = {
    "running": TaskResultStatus.RUNNING,
    "done": TaskResultStatus.SUCCESSFUL,
    **dict.fromkeys(("dead", "cancelled", "expired"), TaskResultStatus.FAILED),
}


class Backend(BaseTaskBackend):
    """Enqueues tasks in the current transaction. Its OPTIONS are database, and the arguments of Jetbox."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.database = DjangoDatabase(self.options.get("database", "default"))
        self._tasks = _tasks.setdefault(alias, {})

    def validate_task(self, task: Task) -> None:
        """Also registers the task, because Django calls this method whenever one is defined."""
        super().validate_task(task)
        queue = self._tasks.setdefault(_subject(task), task).queue_name
        if task.queue_name != queue:
            raise InvalidTask(f"{task.module_path} always runs in the queue {queue}: set queue_name only in @task")

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        self.validate_task(task)
        signature, given = _signature(task), options_of(task)
        payload = normalize_json(to_payload(signature, args, kwargs))

        def value(option: str) -> str | None:
            name = given.get(option)
            return str(payload.get(name, signature.parameters[name].default)) if name else None

        envelope = Envelope(_subject(task), value("key"), task.run_after, value("unique"))
        job_id = query(self.database, None, *envelope.statement(payload))[0]
        result = self._result(task, job_id, args, kwargs, enqueued_at=timezone.now())
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        try:
            job = json.loads(query(self.database, None, _STATUS_SQL, [str(UUID(result_id))])[0])
        except ValueError:
            raise TaskResultDoesNotExist(result_id) from None
        if job["state"] == "merged":  # another task with the same unique value runs instead
            return self.get_result(job["result"]["merged_into"])
        if job["subject"] not in self._tasks:
            autodiscover_modules("tasks")
        if job["subject"] not in self._tasks:
            raise TaskResultDoesNotExist(result_id)
        task, status = self._tasks[job["subject"]], _STATUSES.get(job["state"], TaskResultStatus.READY)
        errors = [_stored_error(error) for error in job["errors"] or ()]
        attempts = len(errors) + (job["state"] in ("running", "done"))
        arguments = to_arguments(_signature(task), job["payload"])
        result = self._result(
            task, result_id, *arguments, status=status, errors=errors, worker_ids=[self.alias] * attempts
        )
        if result.is_finished and job["changed_at"]:
            _update(result, finished_at=datetime.fromisoformat(job["changed_at"]), _return_value=job["result"])
        return result

    def application(self, *, in_test: bool = False) -> Jetbox[None]:
        """Return a Jetbox with the tasks that have been imported, and those in each app's module named tasks."""
        autodiscover_modules("tasks")
        app = self.empty_application()
        for task in list(self._tasks.values()):
            given = options_of(task) | {"queue": task.queue_name}
            plain = {key: _subject(value) if isinstance(value, Task) else value for key, value in given.items()}
            transactional = given.get("transactional", False)
            call = partial(self._call, task, nullcontext if transactional or in_test else fresh_connections)
            app._add(Definition(task.module_path, plain, transactional, False, call))
        return app

    def empty_application(self) -> Jetbox[None]:
        """Return a Jetbox with the backend's settings, but without tasks."""
        settings = {key: value for key, value in self.options.items() if key != "database"}
        if isinstance(settings.get("on_error"), str):
            settings["on_error"] = import_string(settings["on_error"])
        return Jetbox(self.database, **settings)

    def _call(self, task: Task, connections: Any, job: Job, tx: None, payload: Any) -> Any:
        args, kwargs = to_arguments(_signature(task), payload)
        now = timezone.now()
        result = self._result(task, job.id, args, kwargs, status=TaskResultStatus.RUNNING)
        _update(result, started_at=now, last_attempted_at=now, worker_ids=[self.alias] * job.attempt)
        context = [TaskContext(task_result=result)] if task.takes_context else []
        token = _current_job.set(job)
        with connections():
            try:
                task_started.send(type(self), task_result=result)
                value = task.call(*context, *args, **kwargs)
            except Snooze:
                raise
            except Exception as error:
                kind = f"{type(error).__module__}.{type(error).__qualname__}"
                result.errors.append(TaskError(exception_class_path=kind, traceback="".join(format_exception(error))))
                _update(result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
                task_finished.send_robust(type(self), task_result=result)
                raise
            finally:
                _current_job.reset(token)
            returned = value.result if isinstance(value, Declined) else value
            _update(result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=returned)
            task_finished.send_robust(type(self), task_result=result)
        return value

    def _result(self, task: Task, job_id: str, args: Any, kwargs: Any, **fields: Any) -> TaskResult:
        times = dict.fromkeys(("enqueued_at", "started_at", "finished_at", "last_attempted_at"))
        fields = {"status": TaskResultStatus.READY, "errors": [], "worker_ids": [], **times, **fields}
        return TaskResult(task=task, id=job_id, args=args, kwargs=kwargs, backend=self.alias, **fields)


def _subject(task: Task) -> str:
    return f"jobs.{task.module_path}"


def _signature(task: Task) -> inspect.Signature:
    whole = inspect.signature(task.func)
    return whole.replace(parameters=list(whole.parameters.values())[1 if task.takes_context else 0 :])


def _update(result: TaskResult, **fields: Any) -> None:
    for name, value in fields.items():
        object.__setattr__(result, name, value)  # TaskResult is frozen, and Django's own backends do the same


def _stored_error(error: dict[str, Any]) -> TaskError:
    kind = error.get("type") or "Exception"
    return TaskError(exception_class_path=kind if "." in kind else f"builtins.{kind}", traceback=error["error"])


def backend_for(alias: str) -> Backend:
    backend = task_backends[alias]
    if not isinstance(backend, Backend):
        raise JetboxError(f"TASKS[{alias!r}] does not use jetbox: set its BACKEND to 'jetbox.django.Backend'")
    return backend


def current_job() -> Job:
    """Return the job that the calling task is running, with its idempotency key, progress and cursor."""
    try:
        return _current_job.get()
    except LookupError:
        raise JetboxError("no task is running: call current_job in a task that a worker or run_enqueued runs") from None


def _test_app(alias: str) -> Jetbox[None]:
    app = backend_for(alias).application(in_test=True)
    first = _test_apps.setdefault(alias, app)  # it remembers which jobs have run
    first._jobs.update(app._jobs)
    return first


def enqueued(*, backend: str = "default") -> list[EnqueuedJob]:
    """For a TestCase: list the tasks that the test has enqueued, except for those that run_enqueued has run."""
    return _test_app(backend).enqueued(None)


def run_enqueued(*, until: datetime | None = None, backend: str = "default") -> list[EnqueuedJob]:
    """For a TestCase: run the tasks that the test has enqueued, including those that follow, and return them."""
    return _test_app(backend).run_enqueued(None, until=until)
