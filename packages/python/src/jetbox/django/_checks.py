"""The system checks of a backend."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from django.apps import apps
from django.core import checks
from django.db import router
from django.utils.module_loading import import_string

from .._app import Jetbox
from .._child import is_child
from .._config import matches
from .._daemon import binary
from .._outcomes import JetboxError
from ._framework import UNSUPPORTED, InvalidTask, Task
from ._options import STEPS, InvalidOptions, options_of, triggered
from ._tasks import discover, import_views

# These patterns find the usual mistakes, and name the task and the valid values. The daemon checks the rest.
_UNIT = "(ns|[uµμ]s|ms|s|m|h|d|w)"
_FORMATS = {
    ("timeout", "give_up_after", "retry_delay", "max_retry_delay"): (
        rf"(?=.*[1-9])\+?([\d.]+{_UNIT})+",
        "a positive duration with a unit, such as '90s' or '1h30m'",
    ),
    ("max_attempts",): (r"[1-9][\d_]*", "a positive integer"),
    ("at_once", "at_once_per_key", "burst"): (r"\d[\d_]*", "an integer that is not negative"),
    ("per_second", "per_second_per_key"): (r"[\d_.]+(e-?\d+)?", "a number that is not negative"),
    ("cron",): (r"@.+|\S+(\s+\S+){4,}", "a cron expression, such as '0 3 * * *'"),
}


def check_backend(
    alias: str,
    options: Mapping[str, Any],
    tasks: Mapping[str, Task],
    create_application: Callable[[], object],
    create_worker: Callable[..., Jetbox[None]],
) -> Iterator[checks.CheckMessage]:
    found = list(_check_settings(alias, options, tasks, create_application))
    yield from found
    ids = {message.id for message in found}
    if is_child() or "jetbox.W002" in ids or any(message.is_serious() for message in found):
        return
    import_views()
    where = f"TASKS[{alias!r}]"
    yield from _check_patterns(where, options, [task.module_path for task in tasks.values()])
    if any(options_of(task, options, import_steps=False).get("transactional") for task in list(tasks.values())):
        yield from _check_database(where, options.get("database", "default"))
    if tasks:  # a new project has none yet
        yield from _check_worker(alias, partial(create_worker, **({"queues": ()} if "jetbox.W003" in ids else {})))


def _check_worker(alias: str, create_worker: Callable[[], Jetbox[None]]) -> Iterator[checks.CheckMessage]:
    """Ask the daemon, which is the authority on values and on their combinations."""
    try:
        binary()
    except JetboxError as error:  # only a warning, because a web process does not need the binary
        yield checks.Warning(f"The options of TASKS[{alias!r}] were not checked: {error}.", id="jetbox.W007")
        return
    try:
        create_worker()._check()
    except (TypeError, ValueError, AttributeError, JetboxError) as error:
        message = f"The worker of TASKS[{alias!r}] would not start: {error}"
        yield checks.Error(message, hint="Correct the option in the task or in the backend.", id="jetbox.E003")


def _check_settings(
    alias: str, options: Mapping[str, Any], tasks: Mapping[str, Task], create_application: Callable[[], object]
) -> Iterator[checks.CheckMessage]:
    where = f"TASKS[{alias!r}]"
    if UNSUPPORTED:
        yield checks.Error(f"{UNSUPPORTED}.", id="jetbox.E002")
        return
    try:
        create_application()
    except (TypeError, AttributeError, ImportError, JetboxError) as error:
        yield checks.Error(f"{where}['OPTIONS'] is invalid: {error}", hint="Correct the option.", id="jetbox.E003")
    if not apps.is_installed("jetbox.django"):
        message = f"{where} uses jetbox, but its migrations and its worker command are missing."
        yield checks.Warning(message, hint="Add 'jetbox.django' to INSTALLED_APPS.", id="jetbox.W001")
    try:
        discover()
    except InvalidTask as error:
        hint = f"List every queue_name, including 'default', in {where}['QUEUES']. A priority needs a limit."
        yield checks.Error(f"A task is invalid: {error}", hint=hint, id="jetbox.E001")
    except InvalidOptions as error:
        yield checks.Error(f"A task is invalid: {error}", id="jetbox.E003")
    except Exception as error:  # an error would also block migrate, which may be the fix
        hint = "Run `python manage.py jetbox` to see the traceback."
        yield checks.Warning(f"The tasks cannot be imported: {error!r}", hint=hint, id="jetbox.W002")
    else:
        yield from _check_queues(where, options, {task.queue_name for task in tasks.values()})
        yield from _check_triggers({task.module_path for task in tasks.values()})
    for task in list(tasks.values()):
        yield from _check_options(task, options)


def _check_triggers(paths: set[str]) -> Iterator[checks.CheckMessage]:
    """Report a missing @task. No code calls enqueue on such a function, so nothing else would reveal the mistake."""
    for path in sorted(triggered.keys() - paths):
        with suppress(ImportError):  # a local function cannot be a task
            if not isinstance(import_string(path), Task):  # otherwise it belongs to another backend
                message = f"{path} has the option {triggered[path]}, but is not a task, so it would never run."
                yield checks.Error(message, hint="Add @task above @options.", id="jetbox.E003")


def _check_options(task: Task, options: Mapping[str, Any]) -> Iterator[checks.CheckMessage]:
    hint = "Correct it in the task's @options, or in the backend's task_defaults or task_options."
    try:
        given = options_of(task, options)
    except (TypeError, ValueError, AttributeError, ImportError, JetboxError) as error:
        yield checks.Error(f"The options of {task.module_path} are invalid: {error}", hint=hint, id="jetbox.E003")
        return
    for name, wanted in _invalid_values(given):
        message = f"{task.module_path} has {name}={given[name]!r}, but that option must be {wanted}."
        yield checks.Error(message, hint=hint, id="jetbox.E003")


def _invalid_values(given: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the name of each invalid option, and a description of its valid values."""
    for names, (pattern, wanted) in _FORMATS.items():
        for name in names:
            value = given.get(name)
            if value is not None and not re.fullmatch(pattern, str(value).strip()):
                yield name, wanted
    for name in STEPS:
        if not isinstance(given.get(name), Task | str | None):
            yield name, "a task"


def _check_patterns(where: str, options: Mapping[str, Any], names: list[str]) -> Iterator[checks.CheckMessage]:
    for pattern in options.get("task_options", ()):
        if not any(matches(str(pattern), name) for name in names):
            message = f"The pattern {pattern} in task_options of {where} matches no task."
            hint = "Use * for one whole part of a task's path, or > for all remaining parts, as in 'wagtail.>'."
            yield checks.Error(message, hint=hint, id="jetbox.E004")


def _check_queues(where: str, options: Mapping[str, Any], used: set[str]) -> Iterator[checks.CheckMessage]:
    for option in ("concurrency", "queues"):
        if isinstance(names := options.get(option), Mapping | list | tuple):
            for queue in sorted(set(names) - used - {"default"}):
                message = f"The option {option} of {where} names the queue {queue}, which has no task."
                yield checks.Warning(message, hint="Correct the name, or remove it.", id="jetbox.W003")


def _check_database(where: str, database: str) -> Iterator[checks.CheckMessage]:
    try:
        outside = [(m._meta.label, alias) for m in apps.get_models() if (alias := router.db_for_write(m)) != database]
    except Exception as error:  # a router may need a request, such as for its tenant
        outside = [("A model", f"an unknown database (its router raised {error!r})")]
    if outside:
        model, alias = outside[0]
        yield checks.Error(
            f"{model} writes to {alias}, but {where} uses the database {database}. Such writes are not part of the "
            "transaction of a transactional task, so a retry would repeat them.",
            hint="Set the option database to the alias of your models. To bypass a pooler, set url instead. If no "
            "transactional task writes to another database, add 'jetbox.E005' to SILENCED_SYSTEM_CHECKS.",
            id="jetbox.E005",
        )
