from typing import Any

from django.apps import AppConfig
from django.db.models.signals import pre_migrate

from ._backend import install_schema


class JetboxConfig(AppConfig):
    name = "jetbox.django"
    label = "jetbox"

    def ready(self) -> None:
        pre_migrate.connect(_install_without_migrations, sender=self)


def _install_without_migrations(using: str, **kwargs: Any) -> None:
    """Install the schema in a test database that is built without migrations."""
    from django.db.migrations.loader import MigrationLoader  # only migrate needs it

    if MigrationLoader.migrations_module("jetbox")[0] is None:
        install_schema(using)
