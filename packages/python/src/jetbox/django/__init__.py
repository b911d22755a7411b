"""A backend for django.tasks. Add jetbox.django to INSTALLED_APPS, and name jetbox.django.Backend in TASKS."""

from ._backend import Backend, current_job, enqueued, run_enqueued
from ._options import TaskOptions, options

__all__ = ["Backend", "TaskOptions", "current_job", "enqueued", "options", "run_enqueued"]
