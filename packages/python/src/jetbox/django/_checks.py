"""The system checks of a backend."""

from collections.abc import Iterator, Mapping
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.db import router

from ._framework import InvalidTask, Task
from ._options import options_of
from ._tasks import discover


def check_backend(alias: str, options: Mapping[str, Any], tasks: Mapping[str, Task]) -> Iterator[checks.CheckMessage]:
    where = f"TASKS[{alias!r}]"
    if not apps.is_installed("jetbox.django"):
        message = f"{where} uses jetbox, but its migrations and its worker command are missing."
        yield checks.Warning(message, hint="Add 'jetbox.django' to INSTALLED_APPS.", id="jetbox.W001")
    try:
        discover()
    except InvalidTask as error:
        hint = f"List every queue_name, including 'default', in {where}['QUEUES'], and set no priority."
        yield checks.Error(f"A task is invalid: {error}", hint=hint, id="jetbox.E001")
    except Exception as error:  # an error would also block migrate, which may be the fix
        hint = "Run `python manage.py jetbox` to see the traceback."
        yield checks.Warning(f"The tasks cannot be imported: {error!r}", hint=hint, id="jetbox.W002")
    else:
        yield from _check_queues(where, options, {task.queue_name for task in tasks.values()})
    for task in tasks.values():
        given = options_of(task)
        if "cron" in given and "time_zone" not in given and settings.TIME_ZONE not in ("UTC", "Etc/UTC"):
            message = f"The cron of {task.module_path} is in UTC, but TIME_ZONE is {settings.TIME_ZONE}."
            hint = f"Add time_zone={settings.TIME_ZONE!r} or time_zone='UTC' to its @options."
            yield checks.Warning(message, hint=hint, id="jetbox.W004")
    yield from _check_database(where, options.get("database", "default"))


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
        yield checks.Warning(
            f"{model} writes to {alias}, but {where} uses the database {database}. Such writes are not part of the "
            "transaction that enqueues or runs a task, so a retry repeats them.",
            hint="Set the option database to the alias of your models. To bypass a pooler, set url instead.",
            id="jetbox.W005",
        )
