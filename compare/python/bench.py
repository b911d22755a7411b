"""Measures how fast each worker drains a backlog, in a new database each time. Every task inserts one row."""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median

import psycopg
from django.core.management import call_command
from django.db import connection
from project import celery  # sets Django up, so it comes before the models

# isort: split
from project import tasks
from project.models import Effect

from jetbox.django import enqueue_many, prepare

PROCESSES = "django jetbox --processes 2"
SYSTEMS = {
    "jetbox": (tasks.insert, PROCESSES),
    "Celery": (celery.insert, "celery -A project worker -c 2 --without-mingle --without-gossip --without-heartbeat"),
    "jetbox, transactional": (tasks.insert_once, PROCESSES),
    "CPU-bound, processes": (tasks.compute, PROCESSES),
    "CPU-bound, threads": (tasks.compute, "django jetbox --concurrency 2"),
}
COMPARISONS = [
    ("jetbox", "Celery"),
    ("jetbox, transactional", "Celery"),
    ("CPU-bound, processes", "CPU-bound, threads"),
]


@contextmanager
def running(*command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program during the block, and show its output if the block fails."""
    with tempfile.TemporaryFile() as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield process
        except Exception:
            log.seek(0)
            sys.stderr.buffer.write(log.read())
            raise
        finally:
            process.terminate()


def administer(*statements: str) -> None:
    connection.close()
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as server:
        for statement in statements:
            server.execute(statement)


def measure(system: str, backlog: int) -> float:
    """Return the tasks per second. The first tenth of the backlog warms the worker up."""
    administer("DROP DATABASE bench WITH (FORCE)", "CREATE DATABASE bench TEMPLATE migrated")
    task, worker = SYSTEMS[system]
    if task is celery.insert:
        for n in range(backlog):
            task.delay(n)
    else:
        enqueue_many(prepare(task, n) for n in range(backlog))
    with running(sys.executable, "-m", *worker.split()) as process:
        deadline = time.monotonic() + 600
        while Effect.objects.count() < backlog:
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{system} has not finished its backlog")
            time.sleep(0.25)
    times: list[float] = sorted(Effect.objects.values_list("at", flat=True))[backlog // 10 :]
    return (len(times) - 1) / (times[-1] - times[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-rounds", type=int, default=5, help="number of times to repeat each measurement")
    parser.add_argument("-backlog", type=int, default=3000, help="number of tasks that only insert a row")
    parser.add_argument("-computations", type=int, default=60, help="number of CPU-bound tasks")
    args = parser.parse_args()
    if args.rounds < 1 or min(args.backlog, args.computations) < 10:
        parser.error("-rounds must be positive, and -backlog and -computations must be at least 10")
    rates: dict[str, list[float]] = {system: [] for system in SYSTEMS}
    with running("redis-server", "--port", "0", "--unixsocket", os.environ["REDIS_SOCKET"], "--save", ""):
        administer("CREATE DATABASE bench")
        call_command("migrate", run_syncdb=True, verbosity=0)
        administer("CREATE DATABASE migrated TEMPLATE bench")
        for number in range(1, args.rounds + 1):
            for system, (task, _) in SYSTEMS.items():
                rates[system].append(measure(system, args.computations if task is tasks.compute else args.backlog))
                print(f"round {number}: {system}: {rates[system][-1]:.1f} tasks per second", file=sys.stderr)
    for ours, theirs in COMPARISONS:
        a, b = median(rates[ours]), median(rates[theirs])
        print(f"{ours}: {a:.1f} tasks per second; {theirs}: {b:.1f} ({a / b:.2f})")


if __name__ == "__main__":
    main()
