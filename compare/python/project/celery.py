"""Celery with its defaults, which store no results, except that it keeps its connections to Postgres as jetbox does."""

import os

import django
from celery import Celery
from django.utils.module_loading import import_string

django.setup()
app = Celery(broker=f"redis+socket://{os.environ['REDIS_SOCKET']}")
app.conf.update(CELERY_DB_REUSE_MAX=10**9)
insert = app.task(import_string("project.tasks.record"))
