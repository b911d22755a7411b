from typing import Any

from django.apps import AppConfig
from django.db import connections, router
from django.db.models.signals import pre_migrate

from .._daemon import logger
from .._outcomes import JetboxError
from ._backend import install_schema


class JetboxConfig(AppConfig):
    name = "jetbox.django"
    label = "jetbox"

    def ready(self) -> None:
        pre_migrate.connect(_install_first, sender=self)


def _install_first(using: str, **kwargs: Any) -> None:
    """Install the schema before any data migration can enqueue a task, even if jetbox's migrations have been run."""
    try:
        install_schema(using)
    except JetboxError as error:
        if router.allow_migrate(using, "jetbox") and not _has_schema(using):
            raise
        # An administrator may manage the schema, with privileges that this user lacks.
        logger.warning("the jetbox schema was not upgraded: %s", error)


def _has_schema(using: str) -> bool:
    if connections[using].vendor != "postgresql":
        return False
    with connections[using].cursor() as cursor:
        cursor.execute("SELECT to_regnamespace('jetbox') IS NOT NULL")
        return bool(cursor.fetchone()[0])
