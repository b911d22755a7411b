"""The names of django.tasks, which in Django 5.2 come from its backport, django-tasks."""

from importlib import import_module
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import django
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

PACKAGE = "django.tasks" if django.VERSION >= (6,) else "django_tasks"  # also the name of its logger

try:
    _package = import_module(PACKAGE)
except ModuleNotFoundError as error:
    raise ImproperlyConfigured(
        "before Django 6, jetbox needs the backport of django.tasks: install django-tasks"
    ) from error

UNSUPPORTED = ""
"""Why the installed backport cannot be used. This module still loads then, so that a system check can report it."""

_base: Any
if hasattr(_package, "task_backends"):
    task_backends, _base = _package.task_backends, import_module(f"{PACKAGE}.base")
else:
    UNSUPPORTED = (
        f"jetbox needs django-tasks 0.9 or newer, but {_package.__version__} is installed: "
        "upgrade it, together with any library that requires the older version"
    )
    _names = ("Task", "TaskResult", "TaskContext", "TaskError", "normalize_json")
    _base = SimpleNamespace(**{name: type(name, (), {}) for name in _names}, TaskResultStatus=_package.ResultStatus)
    task_backends = _package.tasks

_exceptions, signals = import_module(f"{PACKAGE}.exceptions"), import_module(f"{PACKAGE}.signals")
checks.register(import_module(f"{PACKAGE}.checks").check_tasks)  # even if the backport is not in INSTALLED_APPS

if TYPE_CHECKING:
    from django.tasks import Task as Task
    from django.tasks import TaskResult as TaskResult
    from django.tasks.backends.base import BaseTaskBackend as BaseTaskBackend
else:
    Task, TaskResult = _base.Task, _base.TaskResult
    BaseTaskBackend = import_module(f"{PACKAGE}.backends.base").BaseTaskBackend

TaskContext, TaskError, Status = _base.TaskContext, _base.TaskError, _base.TaskResultStatus
TaskResultDoesNotExist = _exceptions.ResultDoesNotExist if UNSUPPORTED else _exceptions.TaskResultDoesNotExist
normalize_json = _base.normalize_json

# The backport uses different names for these two.
SUCCESSFUL: Any = getattr(Status, "SUCCESSFUL", None) or Status.SUCCEEDED
InvalidTask: Any = getattr(_exceptions, "InvalidTask", None) or _exceptions.InvalidTaskError
