"""Imports django.tasks, or its backport in Django 5.2."""

from typing import TYPE_CHECKING

import django

if TYPE_CHECKING or django.VERSION >= (6,):
    from django.tasks import TaskContext, TaskResultStatus, signals, task
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
else:
    from django_tasks import TaskContext, TaskResultStatus, signals, task
    from django_tasks.exceptions import InvalidTaskError as InvalidTask
    from django_tasks.exceptions import TaskResultDoesNotExist

__all__ = ["InvalidTask", "TaskContext", "TaskResultDoesNotExist", "TaskResultStatus", "signals", "task"]
