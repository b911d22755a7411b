"""The object that holds an application's jobs."""

import asyncio
import inspect
import re
import signal
import threading
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, Concatenate, Generic, Unpack

from ._config import configure
from ._daemon import Daemon, logger
from ._database import AsyncDatabase, Database, Tx, aquery, query
from ._job import Definition, Envelope, Job, JobOptions, P, Task, to_arguments
from ._outcomes import JetboxError
from ._testing import ENQUEUED_SQL, EnqueuedJob, TestRunner
from ._worker import ErrorHook, Worker


class Jetbox(Generic[Tx]):
    """An application's jobs. Creating it and defining jobs does no I/O, so web processes can import it.

    Args:
        db: An adapter from jetbox.psycopg or jetbox.sqlalchemy.
        url: The daemon's connection to Postgres. The default is that of db.
        concurrency: Concurrent jobs in this process, in total or by queue. The default is the pool's size minus two.
        dashboard: The address of the dashboard, health checks and metrics. The default is a free port on 127.0.0.1.
        on_error: Called with the exception of each failed attempt.
        config: Further settings, in the format of jetbox.yaml.
        env: Further environment variables for the daemon.
    """

    def __init__(
        self,
        db: Database[Tx] | AsyncDatabase[Tx],
        *,
        url: str | None = None,
        concurrency: int | Mapping[str, int] | None = None,
        dashboard: str = "",
        on_error: ErrorHook | None = None,
        config: Mapping[str, Any] | None = None,
        env: Mapping[str, str] | None = None,
    ) -> None:
        self._db, self._url, self._concurrency = db, url, concurrency
        self._on_error, self._config, self._env = on_error, config or {}, {"HTTP_ADDR": dashboard, **(env or {})}
        self._jobs: dict[str, Definition] = {}
        self._tests = TestRunner(self._jobs)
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
        if transactional and is_async != hasattr(self._db, "atransaction"):
            fix = "def" if is_async else "async def"
            raise JetboxError(f"the job {name} cannot use the transactions of its adapter: define it with {fix}")
        whole = inspect.signature(handler)
        signature = whole.replace(parameters=list(whole.parameters.values())[2 if transactional else 1 :])

        def call(job: Job, tx: Tx, payload: Any) -> object:
            args, kwargs = to_arguments(signature, payload)
            return handler(job, tx, *args, **kwargs) if transactional else handler(job, *args, **kwargs)

        plain = {key: value.subject if isinstance(value, Task) else value for key, value in options.items()}
        definition = Definition(name, plain, transactional, is_async, call)
        self._add(definition)
        return Task(self._db, signature, Envelope(definition.subject))

    def _add(self, job: Definition) -> None:
        if not re.fullmatch(r"[\w-]+(\.[\w-]+)*", job.name, re.ASCII):
            raise JetboxError(
                f"{job.name!r} is not a valid job name: use letters, digits, dashes, underscores and dots"
            )
        if job.subject in self._jobs:
            raise JetboxError(f"the job {job.name} is defined twice: rename one of them")
        if self._worker:
            raise JetboxError(f"the job {job.name} was defined after the worker had started: define it earlier")
        self._jobs[job.subject] = job

    def _environment(self) -> dict[str, str]:
        return {"DATABASE_URL": self._url or self._db.url(), **self._env}

    def migrate(self) -> None:
        """Install or upgrade the schema. The worker also does this, if its database user is allowed to."""
        Daemon(["migrate", "up"], self._environment()).wait(lambda line: logger.info(line.decode().rstrip()))

    def run(self) -> None:
        """Run jobs until SIGINT, SIGTERM or stop, and then wait for those that are running.

        Raises JetboxError if the daemon cannot start or dies.
        """
        asyncio.run(self.arun())

    async def arun(self, *, handle_signals: bool = True) -> None:
        """Like run, on the current event loop. Cancelling it also shuts the worker down gracefully."""
        if self._worker:
            raise JetboxError("the worker is already running: to run more jobs at once, set concurrency")
        config = configure(self._jobs.values(), self._concurrency, self._db.pool_size(), self._config)
        self._worker = Worker(self._jobs, self._db, config, self._environment(), self._on_error)
        loop = asyncio.get_running_loop()
        signals = (signal.SIGINT, signal.SIGTERM)
        previous = {}
        if handle_signals and threading.current_thread() is threading.main_thread():
            previous = {
                number: signal.signal(number, lambda *_: loop.call_soon_threadsafe(self.stop)) for number in signals
            }
        serving = loop.run_in_executor(None, self._worker.serve)
        try:
            await asyncio.shield(serving)
        except asyncio.CancelledError:
            self.stop()
            await serving
            raise
        finally:
            self._worker = None
            for number, handler in previous.items():
                signal.signal(number, handler)

    def stop(self) -> None:
        """Ask the worker to shut down gracefully. It can be called from any thread."""
        if worker := self._worker:
            worker.stop()

    def enqueued(self, tx: Tx) -> list[EnqueuedJob]:
        """For tests: list the jobs that tx has enqueued, except for those that run_enqueued has run."""
        return self._tests.pending(query(self._db, tx, ENQUEUED_SQL))

    async def aenqueued(self, tx: Tx) -> list[EnqueuedJob]:
        """Like enqueued, for an asynchronous adapter."""
        return self._tests.pending(await aquery(self._db, tx, ENQUEUED_SQL))

    def run_enqueued(self, tx: Tx, *, until: datetime | None = None) -> list[EnqueuedJob]:
        """For tests: use tx to run the jobs that it has enqueued, including their follow-up jobs, and return them.

        Scheduled jobs run if they are due by until. An exception from a handler propagates.
        """
        ran = []
        while due := [job for job in self.enqueued(tx) if job.is_due(until)]:
            for job in due:
                result = self._tests.call(job, tx)
                if step := self._tests.finish(job, asyncio.run(result) if inspect.iscoroutine(result) else result):
                    query(self._db, tx, *step)
            ran += due
        return ran

    async def arun_enqueued(self, tx: Tx, *, until: datetime | None = None) -> list[EnqueuedJob]:
        """Like run_enqueued, for an asynchronous adapter."""
        ran = []
        while due := [job for job in await self.aenqueued(tx) if job.is_due(until)]:
            for job in due:
                result = self._tests.call(job, tx)
                if step := self._tests.finish(job, await result if inspect.iscoroutine(result) else result):
                    await aquery(self._db, tx, *step)
            ran += due
        return ran
