from importlib import import_module
from typing import Any

from django.apps import AppConfig
from django.db import connections, router
from django.db.models.signals import post_migrate, pre_migrate

from .._daemon import logger
from .._outcomes import JetboxError
from ._backend import backends_on, install_schema, store_listeners
from ._console import jetbox_command


class JetboxConfig(AppConfig):
    name = "jetbox.django"
    label = "jetbox"

    def ready(self) -> None:
        pre_migrate.connect(_install_first, sender=self)
        post_migrate.connect(_store_listeners, sender=self)


def _install_first(using: str, **kwargs: Any) -> None:
    """Install the schema before any data migration can enqueue a task, even if jetbox's migrations have been run."""
    try:
        install_schema(using)
    except JetboxError as error:
        if router.allow_migrate(using, "jetbox") and not _has_schema(using):
            raise
        # An administrator may manage the schema, with privileges that this user lacks.
        logger.warning("the jetbox schema was not upgraded: %s", error)


def _store_listeners(using: str, **kwargs: Any) -> None:
    """Store the listeners, so that they get the events of every publisher before their worker has started."""
    # The command flush also sends this signal, without a plan. A test database may be kept, and outlive the tasks.
    if "plan" not in kwargs or _is_testing() or not _has_schema(using):
        return
    for backend in backends_on(using):
        try:
            listeners = backend._listeners()
        except Exception as error:  # as in the system check jetbox.W002, since a task may need a later migration
            logger.warning("the listeners were not stored, because the tasks cannot be imported: %r", error)
            continue
        try:
            for explanation in store_listeners(backend, listeners):
                pastable = explanation.replace('"jetbox ', f'"{jetbox_command(backend.alias)} ')
                print(f"jetbox has skipped a listener: {pastable}", file=kwargs.get("stdout"))
        except JetboxError as error:  # an administrator may manage the schema
            logger.warning("the listeners were not stored, so the worker will store them when it starts: %s", error)


def _is_testing() -> bool:
    """Report whether setup_test_environment has been called, which test runners do before they create databases."""
    return hasattr(import_module("django.test.utils")._TestState, "saved_data")


def _has_schema(using: str) -> bool:
    if connections[using].vendor != "postgresql":
        return False
    with connections[using].cursor() as cursor:
        cursor.execute("SELECT to_regnamespace('jetbox') IS NOT NULL")
        return bool(cursor.fetchone()[0])
