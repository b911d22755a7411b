"""The object that holds an application's jobs."""

import asyncio
import inspect
import os
import re
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from datetime import datetime
from typing import Any, Concatenate, Unpack

from . import _child, _signals, _testing
from ._arguments import Parameters
from ._attempt import ErrorHook, Handlers, RunMiddleware
from ._callbacks import application_loop, is_async_callback
from ._client import Client
from ._config import Concurrency, configure, divide, missing_limit, warn_about_unused
from ._coroutines import complete, in_thread, off_loop
from ._daemon import Daemon, logger
from ._database import Adapter, AsyncDatabase, Database, Tx, adapter, is_asynchronous
from ._definition import Call, Definition
from ._enqueue import EnqueueMiddleware
from ._events import Listeners
from ._job import Job, Rule
from ._outcomes import JetboxError
from ._priority import check_priority
from ._processes import ProcessOptions
from ._source import URL, Source, choose_source, first_source, variables
from ._spawning import Origin
from ._task import JobOptions, P, Task
from ._testing import EnqueuedJob
from ._worker import Worker, check_configuration


class Jetbox(Client[Tx]):
    """An application's jobs. Creating it and defining jobs does no I/O, so web processes can import it.

    Args:
        db: An adapter from jetbox.psycopg or jetbox.sqlalchemy.
        url: The daemon's connection to Postgres, or a function that returns it. The default is that of db.
        concurrency: Concurrent jobs in this process, in total or by queue. The default is the pool's size minus two.
        queues: The queues that this worker runs. The default is those in JETBOX_QUEUES, or else all.
        processes: Runs each job in one of this many child processes, instead of a thread.
        max_jobs_per_process: Replaces a child process after this many jobs.
        rules: Order and limits that several kinds of job share, by a pattern of their names such as "order.*".
            A limit for the pattern ">" is shared by all jobs without another rule, and enables their priorities.
        around_enqueue: Middleware that takes the new jobs of a statement, and returns a context manager.
        around_run: Middleware that takes a job and its transaction or None, and returns a context manager.
        dashboard: The address of the dashboard, health checks and metrics. The default is a free port on 127.0.0.1.
        on_error: Called with the exception of each failed attempt. It may be asynchronous.
        config: Further settings, in the format of jetbox.yaml.
        env: Further environment variables for the daemon.
    """

    def __init__(
        self,
        db: Database[Tx] | AsyncDatabase[Tx],
        *,
        url: URL | None = None,
        concurrency: Concurrency = None,
        queues: Sequence[str] = (),
        processes: int | None = None,
        max_jobs_per_process: int | None = None,
        rules: Mapping[str, Rule] | None = None,
        around_enqueue: Sequence[EnqueueMiddleware] = (),
        around_run: Sequence[RunMiddleware] = (),
        dashboard: str = "",
        on_error: ErrorHook | None = None,
        config: Mapping[str, Any] | None = None,
        env: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(db, around_enqueue, Listeners(config or {}))
        for name, value in {"processes": processes, "max_jobs_per_process": max_jobs_per_process}.items():
            if value is not None and not (isinstance(value, int) and value > 0):
                raise JetboxError(f"{name} is {value!r}: set it to a positive integer, or omit it")
        self._url, self._concurrency, self._rules, self._config = url, concurrency, rules or {}, config or {}
        self._processes, self._max_jobs = processes or 0, max_jobs_per_process
        self._env = {"HTTP_ADDR": dashboard, **(env or {})}
        if queues:
            self._env["JETBOX_QUEUES"] = queues if isinstance(queues, str) else ",".join(queues)
        self._handlers = Handlers(db, around_run, on_error)
        self._origin: Origin | None = None
        self._worker: Worker | None = None

    def job(
        self, name: str, **options: Unpack[JobOptions]
    ) -> Callable[[Callable[Concatenate[Job, P], object]], Task[Tx, P]]:
        """Define a job that runs at least once, outside of any transaction."""
        return lambda handler: self._define(name, options, handler, transactional=False)

    def transactional(
        self, name: str, **options: Unpack[JobOptions]
    ) -> Callable[[Callable[Concatenate[Job, Tx, P], object]], Task[Tx, P]]:
        """Define a job whose changes in the transaction, its second argument, are committed exactly once."""
        return lambda handler: self._define(name, options, handler, transactional=True)

    def _define(self, name: str, options: JobOptions, handler: Callable[..., object], transactional: bool) -> Any:
        is_async = inspect.iscoroutinefunction(handler)
        if unknown := options.keys() - JobOptions.__optional_keys__:
            raise JetboxError(f"the job {name} has the unknown option {min(unknown)}: see jetbox.JobOptions")
        if "time_zone" in options and "cron" not in options:
            raise JetboxError(f"the option time_zone of the job {name} has no effect: add cron, or pass it to every()")
        if transactional and is_asynchronous(self._db):  # a plain decorator may hide an async def
            is_async = inspect.iscoroutinefunction(inspect.unwrap(handler, stop=inspect.iscoroutinefunction))
        if transactional and is_async != is_asynchronous(self._db):
            fix = "def" if is_async else "async def, and use functools.wraps in its decorators"
            raise JetboxError(f"the job {name} cannot use the transactions of its adapter: define it with {fix}")

        def call(attempt: Call, tx: Tx) -> object:
            args, kwargs = attempt.arguments
            return handler(attempt.job, *([tx] if transactional else []), *args, **kwargs)

        plain = {key: value.subject if isinstance(value, Task) else value for key, value in options.items()}
        parameters = Parameters(name, handler, 2 if transactional else 1, typed=True)
        definition = Definition(name, plain, transactional, is_async, parameters, call)
        limit = missing_limit(name, plain, self._rules, self._config)
        check_priority(name, options.get("priority"), limit)
        self._add(definition)
        return Task(self._db, self._producer, definition, _missing_limit=limit)

    def _add(self, job: Definition) -> None:
        if not re.fullmatch(r"[\w-]+(\.[\w-]+)*", job.name, re.ASCII):
            raise JetboxError(
                f"{job.name!r} is not a valid job name: use letters, digits, dashes, underscores and dots"
            )
        if job.subject in self._handlers.jobs:
            raise JetboxError(f"the job {job.name} is defined twice: rename one of them")
        if self._worker:
            raise JetboxError(f"the job {job.name} was defined after the worker had started: define it earlier")
        self._listeners.add(job.subject, job.options.get("listen"))
        self._handlers.jobs[job.subject] = job

    def _source(self) -> Source:
        return choose_source(self._db, self._env.get("DATABASE_URL") or self._url)

    def _environment(self) -> dict[str, str]:
        """Return the environment variables for a short-lived jetbox command, which uses the same NATS as the worker."""
        ignored = {name: "" for name in os.environ if name.startswith("NATS_")}  # they are the application's
        return ignored | self._env | {"DATABASE_URL": self._source().url}

    def migrate(self) -> None:
        """Install or upgrade the schema. The worker also does this, if its database user is allowed to."""
        Daemon(["migrate", "up"], self._environment()).wait(lambda line: logger.info(line.decode().rstrip()))

    async def amigrate(self) -> None:
        """Like migrate, but does not block the event loop. An asynchronous password function runs on that loop."""
        loop = asyncio.get_running_loop()
        adapter(self._db)._note_caller()

        def migrate() -> None:
            application_loop.set(loop)
            self.migrate()

        await off_loop(migrate)

    def run(self) -> None:
        """Run jobs until SIGINT, SIGTERM or stop, and then wait for those that are running.

        Raises JetboxError if the daemon cannot start or dies.
        """
        # The main thread prints an uncaught exception. In other threads, arun logs it.
        on_main_thread = threading.current_thread() is threading.main_thread()
        asyncio.run(self._run(handle_signals=True) if on_main_thread else self.arun())

    async def arun(self, *, handle_signals: bool = True) -> None:
        """Like run, on the current event loop. Cancelling it also shuts the worker down gracefully.

        It also logs its exception, because a server may not await its task until the server shuts down.
        """
        try:
            await self._run(handle_signals=handle_signals)
        except Exception as error:
            logger.error(
                "the worker has stopped, and runs no more jobs: %s", error, exc_info=not isinstance(error, JetboxError)
            )
            raise

    async def _run(self, *, handle_signals: bool) -> None:
        if self._worker:
            raise JetboxError("the worker is already running: to run more jobs at once, set concurrency")
        if _child.is_child():
            raise JetboxError(_child.IMPORTABLE)
        loop, worker = asyncio.get_running_loop(), Worker(self._handlers)
        adapter(self._db)._note_caller()
        self._worker = worker
        with _signals.handled(lambda: loop.call_soon_threadsafe(self.stop)) if handle_signals else nullcontext():
            serving = asyncio.wrap_future(in_thread(lambda: self._serve(worker, loop)))
            try:
                await asyncio.shield(serving)
            except asyncio.CancelledError:
                self.stop()
                await serving
                raise
            finally:
                self._worker = None

    def _divide(self, pool_size: int) -> tuple[dict[str, int], set[str]]:
        """Return the concurrency of each queue, and the queues to which this worker is restricted, if any."""
        only = set((os.environ | self._env).get("JETBOX_QUEUES", "").replace(",", " ").split())
        queues = {job.queue for job in self._handlers.jobs.values()}
        return divide(queues, only, self._concurrency, pool_size, self._processes), only

    def _check(self) -> None:
        """Raise JetboxError if an option would stop the worker. This does not use the database."""
        calls, _ = self._divide(pool_size=10)  # any size gives a valid concurrency
        check_configuration(configure(self._handlers.jobs.values(), calls, self._rules, self._config), self._env)

    def _serve(self, worker: Worker, loop: asyncio.AbstractEventLoop) -> None:
        application_loop.set(loop)
        if not (source := first_source(self._source, worker.stopping)):
            return
        jobs, (calls, only) = self._handlers.jobs.values(), self._divide(self._db.pool_size())
        warn_about_unused(jobs, self._concurrency)
        running = [job for job in jobs if job.queue in only or not only]
        transactions = sum(calls[queue] for queue in {job.queue for job in running if job.transactional})
        processes = None
        if self._processes:
            processes = ProcessOptions(self._processes, self._max_jobs, self._origin or _child.loader_for(self))
        elif self._max_jobs:
            logger.warning("max_jobs_per_process has no effect, because jobs run in threads: also set processes")
        if any(map(is_async_callback, self._handlers.middleware)) and (
            names := [j.name for j in running if not j.is_async]
        ):
            logger.warning(
                "around_run has asynchronous middleware, but the job %s runs in a thread, so it fails if the "
                "middleware awaits anything: use @contextmanager for the middleware",
                min(names),
            )
        if transactions:
            adapter(self._db)._check_setup()
        if not processes:
            self._check_pool(sum(calls[queue] for queue in {job.queue for job in running}), transactions)
        config = configure(jobs, calls, self._rules, self._config)
        with variables(source) as connection:
            worker.serve(config, self._env | connection, transactions, processes)

    def _check_pool(self, jobs: int, transactions: int) -> None:
        size = self._db._pool_limit() if isinstance(self._db, Adapter) else self._db.pool_size()
        if size is not None and size < (needed := adapter(self._db)._connections_needed(jobs, transactions)):
            logger.warning(
                "the pool has at most %d connections, but the worker's concurrency needs %d, so jobs may wait for a "
                "connection: enlarge the pool, or lower concurrency",
                size,
                needed,
            )

    def stop(self) -> None:
        """Ask the worker to shut down gracefully. It can be called from any thread."""
        if worker := self._worker:
            worker.stop()

    def register_listeners(self, tx: Tx) -> None:
        """For tests: make the jobs with the option listen also receive the events that tx publishes in SQL."""
        complete(_testing.register_listeners(self._handlers, self._sql(tx)))

    async def aregister_listeners(self, tx: Tx) -> None:
        await _testing.register_listeners(self._handlers, self._asql(tx))

    def enqueued(self, tx: Tx) -> list[EnqueuedJob]:
        """For tests: list the jobs that tx has enqueued, except for those that run_enqueued has run."""
        return complete(_testing.enqueued(self._sql(tx)))

    async def aenqueued(self, tx: Tx) -> list[EnqueuedJob]:
        """Like enqueued, for an asynchronous adapter."""
        return await _testing.enqueued(self._asql(tx))

    def run_enqueued(self, tx: Tx, *, until: datetime | None = None) -> list[EnqueuedJob]:
        """For tests: use tx to run the jobs that it has enqueued, including their follow-up jobs, and return them.

        Scheduled jobs run if they are due by until. An exception from a handler propagates.
        """
        return complete(_testing.run_enqueued(self._handlers, self._sql(tx), until))

    async def arun_enqueued(self, tx: Tx, *, until: datetime | None = None) -> list[EnqueuedJob]:
        """Like run_enqueued, for an asynchronous adapter."""
        return await _testing.run_enqueued(self._handlers, self._asql(tx), until)
