"""Connects django.tasks to jetbox."""

import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any

import django
from django.conf import settings as django_settings
from django.core.checks import CheckMessage, run_checks
from django.db import connections, transaction
from django.utils import timezone
from django.utils.module_loading import import_string

from .._app import Jetbox
from .._attempt import Handlers
from .._client import Client
from .._config import has_limit, missing_limit
from .._connection import with_database
from .._coroutines import complete
from .._database import SQL
from .._enqueue import NewJob, new_job
from .._events import Listeners
from .._outcomes import JetboxError
from .._priority import check_priority
from ._checks import check_backend
from ._console import show_logs
from ._database import DjangoDatabase
from ._framework import (
    UNSUPPORTED,
    BaseTaskBackend,
    InvalidTask,
    Task,
    TaskResult,
    normalize_json,
    signals,
    task_backends,
)
from ._options import SETTINGS, options_of
from ._results import new_result, read_result
from ._running import define
from ._tasks import discover, import_views, parameters, subject

_STORE_LISTENERS = "SELECT jetbox.store_listeners(%s::text, %s::text::jsonb)"

# Django creates a backend for each thread, so the tasks are kept here, by the backend's alias and their subject.
_tasks: dict[str, dict[str, Task]] = {}
# The listeners of each backend, with the OPTIONS and the number of tasks for which they were collected.
_listeners: dict[str, tuple[tuple[Mapping[str, Any], int], Listeners]] = {}


@dataclass(frozen=True)
class PreparedTask:
    """A call of a task that has not been enqueued yet."""

    task: Task
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    job: NewJob


class Backend(BaseTaskBackend):
    """Enqueues tasks in the current transaction. The reference lists its OPTIONS."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self.options = params.get("OPTIONS", {})  # unsupported versions of the backport do not set this
        self.database = DjangoDatabase(self.options.get("database", "default"))
        self._sql = SQL(self.database, None, False)
        self._tasks = _tasks.setdefault(alias, {})

    @property
    def supports_priority(self) -> bool:
        """A priority orders the tasks that wait for the same limit, so this needs a limit for all tasks."""
        return has_limit((self.options.get("rules") or {}).get(">", {}))

    def validate_task(self, task: Task) -> None:
        """Also registers the task, because Django calls this method whenever one is defined."""
        if task.priority and not self.supports_priority:
            raise InvalidTask(
                f"{task.module_path} has a priority, which has no effect without a limit: "
                f'add "rules": {{">": {{"at_once": 16}}}} to the OPTIONS of TASKS[{self.alias!r}]'
            )
        super().validate_task(task)
        if task.priority and (fix := self._missing_limit(task)):
            raise InvalidTask(f"{task.module_path} has a priority, but its own rule has no limit: {fix}")
        queue = self._tasks.setdefault(subject(task), task).queue_name
        if task.queue_name != queue:
            raise InvalidTask(f"{task.module_path} always runs in the queue {queue}: set queue_name only in @task")

    def _missing_limit(self, task: Task) -> str | None:
        given = options_of(task, self.options, import_steps=False)  # the task's module may still be loading
        return missing_limit(task.module_path, given, self.options.get("rules") or {}, self.options.get("config") or {})

    def check(self, **kwargs: Any) -> Iterator[CheckMessage]:
        return check_backend(self.alias, self.options, self._tasks, self.empty_application, self.application)

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        return self._enqueue(self._prepare(task, args, kwargs, {}))

    def get_result(self, result_id: str) -> TaskResult:
        return complete(read_result(self._sql, self._tasks, result_id))

    def save_metadata(self, result_id: str, metadata: dict[str, Any]) -> None:
        """Only the backport has metadata."""
        raise JetboxError("jetbox stores no metadata: use progress or save_cursor of jetbox.django.current_job()")

    def application(self, *, in_test: bool = False, **overrides: Any) -> Jetbox[None]:
        """Return a Jetbox with the tasks that have been imported, and those in each app's module named tasks.

        overrides replace the backend's OPTIONS. in_test has no effect, because tests run tasks as the worker does.
        """
        discover()
        app = self.empty_application(**overrides)
        app._origin = partial(_load, self.alias, getattr(django_settings, "ROOT_URLCONF", None) in sys.modules)
        for task in list(self._tasks.values()):
            app._add(define(task, options_of(task, self.options), type(self)))
        return app

    def empty_application(self, **overrides: Any) -> Jetbox[None]:
        """Return a Jetbox with the backend's settings, but without tasks."""
        settings = {key: value for key, value in self.options.items() if key not in ("database", *SETTINGS)}
        settings["on_error"] = _imported(settings.get("on_error"))
        settings |= {name: self._middleware(name) for name in ("around_enqueue", "around_run")}
        return Jetbox(self.database, **settings | overrides)

    def _middleware(self, option: str) -> list[Any]:
        return [_imported(middleware) for middleware in self.options.get(option, ())]

    def _client(self, listeners: Listeners | None = None) -> Client[None]:
        return Client(self.database, self._middleware("around_enqueue"), listeners)

    def _listeners(self) -> Listeners:
        """Return the listeners that the worker would have. They are cached until the tasks or the settings change."""
        if (cached := _listeners.get(self.alias)) and cached[0] == (self.options, len(self._tasks)):
            return cached[1]
        discover()
        import_views()
        tasks, listeners = list(self._tasks.values()), Listeners(self.options.get("config") or {})
        for task in tasks:
            listeners.add(subject(task), options_of(task, self.options, import_steps=False).get("listen"))
        _listeners[self.alias] = (self.options, len(tasks)), listeners
        return listeners

    def _prepare(self, task: Task, args: Any, kwargs: Any, overrides: Mapping[str, Any]) -> PreparedTask:
        if UNSUPPORTED:
            raise JetboxError(UNSUPPORTED)
        self.validate_task(task)
        args, kwargs = normalize_json(args), normalize_json(kwargs)
        payload, form = parameters(task).store(args, kwargs)
        given, settings = options_of(task, self.options), {"run_at": task.run_after}
        if given.get("key"):
            settings["key"] = str(parameters(task).value(args, kwargs, given["key"]))
        if given.get("unique") and (unique := parameters(task).value(args, kwargs, given["unique"])) is not None:
            settings["unique_key"] = str(unique)
        settings |= {name: value for name, value in overrides.items() if value is not None}
        if "unique_key" in settings and not settings["run_at"]:
            settings = {name: given.get(name) for name in ("wait", "longest_wait")} | settings
        if "priority" in settings:
            check_priority(task.module_path, settings["priority"], self._missing_limit(task))
        job = new_job(task.module_path, payload, form, settings, task.priority or None)
        return PreparedTask(task, args, kwargs, job)

    def _enqueue(self, call: PreparedTask) -> TaskResult:
        self.database.refuse_other_transaction()
        return self._announce(call, complete(self._client()._producer.one(self._sql, call.job)))

    def _announce(self, call: PreparedTask, job_id: str) -> TaskResult:
        result = new_result(call.task, job_id, call.args, call.kwargs, enqueued_at=timezone.now())
        signals.task_enqueued.send(type(self), task_result=result)
        return result


def _imported(value: Any) -> Any:
    return import_string(value) if isinstance(value, str) else value


def _load(alias: str, with_checks: bool, modules: list[str]) -> Handlers:
    """Set up a child of a worker that was started from code, and so has no command line that could be repeated."""
    django.setup()
    if with_checks:  # they import the URLconf, and with it the views and their signal receivers
        run_checks()
    for module in modules:
        import_module(module)
    show_logs()
    return backend_for(alias).application()._handlers


def backend_for(alias: str) -> Backend:
    if UNSUPPORTED:
        raise JetboxError(UNSUPPORTED)
    backend = task_backends[alias]
    if not isinstance(backend, Backend):
        raise JetboxError(f"TASKS[{alias!r}] does not use jetbox: set its BACKEND to 'jetbox.django.Backend'")
    return backend


def backends_on(using: str) -> list[Backend]:
    """Return the backends that use the database whose alias is `using`."""
    return [each for each in task_backends.all() if isinstance(each, Backend) and each.database.alias == using]


def install_schema(using: str) -> None:
    """Install or upgrade the schema, if a backend uses the database whose alias is `using`."""
    for backend in backends_on(using):
        source = backend.empty_application()._source()
        url = source.url
        if not source.is_adapter:
            # That URL names the real database, even while Django is connected to a test database.
            [name] = backend.database.query(None, "SELECT current_database()::text", [])
            url = with_database(url, name)
        backend.empty_application(env={**backend.options.get("env", {}), "DATABASE_URL": url}).migrate()


def store_listeners(backend: Backend, listeners: Listeners) -> list[str]:
    """Store a backend's listeners. Returns an explanation for each one that was skipped as a possible rename."""
    if not (given := listeners.all()):
        return []
    with transaction.atomic(backend.database.alias), connections[backend.database.alias].cursor() as cursor:
        cursor.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")  # to see what a starting worker has stored
        return complete(backend._sql(_STORE_LISTENERS, listeners.program, given, role="jetbox_worker"))
