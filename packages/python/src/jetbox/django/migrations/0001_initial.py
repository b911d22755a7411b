"""Installs the schema. After an upgrade of the package, the worker or `manage.py jetbox migrate up` upgrades it."""

from typing import Any

from django.db import migrations
from django.tasks import task_backends

from jetbox.django import Backend


def install(apps: Any, schema_editor: Any) -> None:
    for backend in task_backends.all():
        if isinstance(backend, Backend) and backend.database.alias == schema_editor.connection.alias:
            backend.empty_application().migrate()


class Migration(migrations.Migration):
    atomic = False  # the binary uses a connection of its own
    operations = (migrations.RunPython(install, migrations.RunPython.noop),)
