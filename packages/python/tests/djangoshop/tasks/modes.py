"""The tasks of integration/packages_django_test.go, which must have the same effects in threads and in processes."""

import asyncio
import os
import signal
import subprocess
import threading
import time
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches
from django.db import connection, transaction
from django.dispatch import Signal

from jetbox import Interrupted, JetboxError
from jetbox.django import current_job, options

from ..framework import task
from . import record

ordered = Signal()
_variable: ContextVar[str | None] = ContextVar("variable", default=None)
_thread = threading.local()
_SLOW = 4  # seconds, by which time a child has interrupted a task with a timeout of one second
_SLEEPERS = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"


@task
def setup() -> object:
    return [getattr(settings, "CONFIGURED_BY", None), *(answer for _, answer in ordered.send(None))]


@task
def reuse() -> object:
    """Return whether the thread's cache client is unchanged, and the variable that an earlier task has set."""
    leaked = _variable.get()
    _variable.set("leaked")
    return [vars(_thread).setdefault("cache", caches["default"]) is caches["default"], leaked]


@task
def from_a_library() -> None:
    raise ValueError("the row has been deleted")


@task
@options(timeout="1s", max_attempts=1)
def cleanup(blocked_in: str) -> None:
    try:
        if blocked_in == "sql":
            connection.cursor().execute("SELECT pg_sleep(%s)", [_SLOW])
        else:
            time.sleep(_SLOW)
    finally:
        record(f"finally {current_job().id}", 0)


@task
@options(timeout="1s", max_attempts=1)
async def async_cleanup() -> None:
    try:
        await asyncio.sleep(_SLOW)
    finally:
        await sync_to_async(record)(f"finally {current_job().id}", 0)


@task
@options(timeout="1s", max_attempts=1)
def swallow() -> None:
    with suppress(Exception):
        time.sleep(_SLOW)


@task
@options(timeout="1s", max_attempts=2)
def overlap(seconds: int, crash: bool = False) -> object:
    """Run a slow statement whatever happens. The retry returns how many of them are still running."""
    with connection.cursor() as cursor:
        if current_job().attempt > 1:
            cursor.execute(_SLEEPERS)
            return cursor.fetchone()[0]
        if crash:
            threading.Timer(0.5, os.kill, [os.getpid(), signal.SIGKILL]).start()
        with suppress(Interrupted):
            cursor.execute("SELECT pg_sleep(%s)", [_SLOW])
        cursor.execute("SELECT pg_sleep(%s)", [seconds])
    raise ValueError("too late")


@task
@options(transactional=True, retry_delay="10ms", max_attempts=2)
def leave_a_block_open() -> None:
    record(f"open block {current_job().id}", 0)
    if current_job().attempt == 1:
        transaction.atomic().__enter__()


@task
@options(transactional=True, max_attempts=1)
def keep_a_cursor() -> None:
    cursor: Any = connection.cursor()

    def use_it() -> None:
        try:
            cursor.execute("SELECT 1")
        except JetboxError:
            record(f"refused {current_job().id}", 0)

    transaction.on_commit(use_it)


@task
@options(transactional=True, max_attempts=1)
def escape() -> None:
    asyncio.run(sync_to_async(record)(f"escaped {current_job().id}", 0))


@task(queue_name="bulk")
@options(timeout="10m")
def command() -> None:
    with subprocess.Popen(["sleep", "600"]) as process:
        print(f"process of {current_job().id}: {process.pid}", flush=True)
