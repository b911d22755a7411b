"""What the jobs of the test applications do, apart from their SQL."""

import functools
import multiprocessing
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from typing import Any

from jetbox import Declined, Job, JobStatus, NewJob, Permanent, RetryAfter, Snooze

RECORD = """INSERT INTO effect (step, key, n) VALUES (%s, %s, %s::text::int)
RETURNING current_setting('transaction_isolation')"""
EFFECTS = "SELECT string_agg(concat(step, key, n), ' ' ORDER BY id) FROM effect"


class OutOfStock(Exception):
    pass


class Rollback(Exception):
    pass


def act(job: Job, action: str, n: int, isolation: str) -> object:
    match action:
        case "raise":
            raise OutOfStock("nothing is left")
        case "permanent":
            raise Permanent("no address")
        case "snooze":
            raise Snooze(3600)
        case "decline":
            return Declined({"n": n})
        case "pid":
            return os.getpid()
        case "spin":
            print(f"process of {job.id}: {os.getpid()}", flush=True)
            re.match("(a+)+b", "a" * 100)  # never releases the GIL
        case "command":
            with subprocess.Popen(["sleep", "600"]) as command:
                print(f"process of {job.id}: {command.pid}", flush=True)
        case "sleep":
            print(f"process of {job.id}: {os.getpid()}", flush=True)
            time.sleep(n)
        case "fork":
            children = [multiprocessing.get_context("fork").Process(target=time.sleep, args=[20]) for _ in range(n)]
            for child in children:
                child.start()
                child.terminate()
                child.join()
            return [child.exitcode for child in children]
        case "odd":
            return {n}
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "wait":
            job.progress(40, "waiting")
            job.cancelled.wait()
            print(f"stopped: {job.id}", flush=True)
    return isolation


def resume(job: Job) -> object:
    if job.cursor:
        return [job.cursor, job.attempt, job.idempotency_key]
    job.save_cursor("page 2")
    raise RetryAfter(0.1, "interrupted")


def on_error(error: BaseException, job: Job) -> None:
    print(f"hook: {job.id} {error}", flush=True)


def decorated(function: Callable[..., object]) -> Callable[..., object]:
    """An ordinary decorator, which hides whether a function is asynchronous."""
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


tenant: ContextVar[str | None] = ContextVar("tenant", default=None)


@contextmanager
def send_tenant(jobs: Sequence[NewJob]) -> Iterator[None]:
    for job in jobs:
        job.headers["Tenant"] = "acme"
    yield


@contextmanager
def read_tenant(job: Job, tx: object) -> Iterator[None]:
    assert tenant.get() is None, "the context of an earlier job has leaked"
    tenant.set(job.headers.get("Tenant"))
    yield


def note(job: Job, n: int) -> object:
    if n < 0:
        raise Permanent("the amount is negative")
    enqueued_at = job.enqueued_at and job.enqueued_at.isoformat()
    return {"n": n, "tenant": tenant.get(), "enqueued_at": enqueued_at, "batch": job.batch}


def options(job: dict[str, Any]) -> dict[str, Any]:
    return {k: datetime.fromisoformat(v) if k == "run_at" else v for k, v in job.items() if k not in ("name", "n")}


def summary(status: JobStatus) -> object:
    fields = {name: getattr(status, name) for name in ("state", "percent", "note", "result")}
    return fields | {"errors": [failed.error for failed in status.errors]}
