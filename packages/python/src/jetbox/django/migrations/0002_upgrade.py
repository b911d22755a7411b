"""Upgrades the schema, so that web processes have jetbox.job and jetbox.enqueue_many before a new worker starts."""

from typing import Any

from django.db import migrations

from jetbox.django._backend import install_schema


def install(apps: Any, schema_editor: Any) -> None:
    install_schema(schema_editor.connection.alias)


class Migration(migrations.Migration):
    atomic = False  # the binary uses a connection of its own
    dependencies = (("jetbox", "0001_initial"),)
    operations = (migrations.RunPython(install, migrations.RunPython.noop),)
