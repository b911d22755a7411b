"""Runs the system checks with a stand-in for django-tasks 0.8, which has only the names that jetbox could use."""

import sys
from importlib import import_module
from typing import Any

import django
from django.conf import settings
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    settings.configure(INSTALLED_APPS=["jetbox.django"], TASKS={"default": {"BACKEND": "jetbox.django.Backend"}})
    backport: Any = import_module("django_tasks")
    exceptions: Any = import_module("django_tasks.exceptions")
    import_module("django_tasks.checks")
    backport.__version__, backport.ResultStatus = "0.8.1", backport.TaskResultStatus
    backport.tasks = vars(backport).pop("task_backends")
    exceptions.ResultDoesNotExist = vars(exceptions).pop("TaskResultDoesNotExist")
    del sys.modules["django_tasks.base"]
    django.setup()
    execute_from_command_line(["manage.py", "check"])
