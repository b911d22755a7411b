"""The names of django.tasks, which in Django 5.2 come from its backport, django-tasks."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

import django
from django.core.exceptions import ImproperlyConfigured

PACKAGE = "django.tasks" if django.VERSION >= (6,) else "django_tasks"  # also the name of its logger

try:
    task_backends = import_module(PACKAGE).task_backends
except ModuleNotFoundError as error:
    raise ImproperlyConfigured(
        "before Django 6, jetbox needs the backport of django.tasks: install django-tasks"
    ) from error

_base, _exceptions = import_module(f"{PACKAGE}.base"), import_module(f"{PACKAGE}.exceptions")
import_module(f"{PACKAGE}.checks")  # registers the checks of the backends
signals = import_module(f"{PACKAGE}.signals")

if TYPE_CHECKING:
    from django.tasks import Task as Task
    from django.tasks import TaskResult as TaskResult
    from django.tasks.backends.base import BaseTaskBackend as BaseTaskBackend
else:
    Task, TaskResult = _base.Task, _base.TaskResult
    BaseTaskBackend = import_module(f"{PACKAGE}.backends.base").BaseTaskBackend

TaskContext, TaskError, Status = _base.TaskContext, _base.TaskError, _base.TaskResultStatus
TaskResultDoesNotExist = _exceptions.TaskResultDoesNotExist
normalize_json = _base.normalize_json

# The backport uses different names for these two.
SUCCESSFUL: Any = getattr(Status, "SUCCESSFUL", None) or Status.SUCCEEDED
InvalidTask: Any = getattr(_exceptions, "InvalidTask", None) or _exceptions.InvalidTaskError
