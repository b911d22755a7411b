"""Finds the project's tasks, and describes them."""

import pkgutil
from functools import cache
from importlib import import_module
from typing import Any

from django.apps import apps
from django.conf import settings
from django.urls import get_resolver
from django.utils.module_loading import module_has_submodule

from .._arguments import Parameters
from ._framework import Task


def discover() -> None:
    """Import each app's module named tasks, with all of its submodules except tests."""
    for app in apps.get_app_configs():
        if module_has_submodule(app.module, "tasks"):
            _import_tree(f"{app.name}.tasks")


def import_views() -> None:
    """Import the URLconf, as the worker's system checks do. The worker also has the tasks that the views import."""
    if urlconf := getattr(settings, "ROOT_URLCONF", None):
        _ = get_resolver(urlconf).urlconf_module


def _import_tree(path: str) -> None:
    for module in pkgutil.iter_modules(getattr(import_module(path), "__path__", [])):
        if module.name not in ("tests", "conftest", "__main__") and not module.name.startswith("test_"):
            _import_tree(f"{path}.{module.name}")


def subject(task: Task) -> str:
    return f"jobs.{task.module_path}"


def parameters(task: Task) -> Parameters:
    return _parameters(task.module_path, task.func, task.takes_context)


@cache
def _parameters(name: str, function: Any, takes_context: bool) -> Parameters:
    return Parameters(name, function, 1 if takes_context else 0, typed=False)  # as with Django's own backends
