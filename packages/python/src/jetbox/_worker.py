"""Runs the jobs that the daemon sends. docs/stdio.md describes the protocol."""

import asyncio
import base64
import json
import queue
import threading
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from ._daemon import Daemon, logger
from ._database import Params, aquery, query, sqlstate
from ._job import Definition, Job
from ._outcomes import AlreadyEnded, Declined, JetboxError, Permanent, RetryAfter, Snooze, encode

ErrorHook = Callable[[BaseException, Job], object]


class _Threads:
    """A thread pool without a limit, since the daemon has one. Unlike an executor, it does not delay the exit."""

    def __init__(self) -> None:
        self._work: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)

    def submit(self, work: Callable[[], None]) -> None:
        self._work.put(work)
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._serve, name="jetbox-job", daemon=True).start()

    def close(self) -> None:
        self._work.put(None)

    def _serve(self) -> None:
        while work := self._work.get():
            work()
            self._idle.release()
        self.close()  # for the next thread


class Worker:
    """One run of the daemon. Synchronous handlers run in threads, and the others on the current event loop."""

    def __init__(
        self, jobs: Mapping[str, Definition], db: Any, config: Any, env: Mapping[str, str], on_error: ErrorHook | None
    ) -> None:
        self._jobs, self._db, self._on_error = jobs, db, on_error
        self._loop = asyncio.get_running_loop()
        self._threads = _Threads()
        self._running: dict[int, Job] = {}
        self._tasks: dict[int, asyncio.Task[Any]] = {}
        hello = json.dumps({"protocol": 1, "config": config})
        self._daemon = Daemon(["up", "--stdio"], env)
        self._daemon.send(hello)

    def stop(self) -> None:
        self._send({"type": "stop"})

    def serve(self) -> None:
        """Block until the daemon has exited."""
        try:
            self._daemon.wait(self._receive)
        finally:
            self._threads.close()
            for call in list(self._running):
                self._cancel(call)

    def _send(self, line: dict[str, Any]) -> None:
        self._daemon.send(json.dumps(line, allow_nan=False))

    def _receive(self, raw: bytes) -> None:
        line = json.loads(raw)
        if line["type"] == "job":
            self._start(line)
        elif line["type"] == "cancel":
            self._cancel(line["call"])
        elif line["type"] == "ready":
            logger.info("the dashboard is at %s", line["url"])

    def _start(self, line: dict[str, Any]) -> None:
        call, definition = line["call"], self._jobs.get(line["handler"])
        if definition is None:
            raise JetboxError(f"the handler for {line['handler']} in config needs sql, http or exec")
        payload = base64.b64decode(line["payload_base64"]) if "payload_base64" in line else line["payload"]
        job = self._running[call] = Job(
            id=line["id"],
            name=definition.name,
            key=line.get("key"),
            headers=line["headers"],
            attempt=line["attempt"],
            idempotency_key=line["idempotency_key"],
            cursor=line.get("cursor"),
            _send=lambda report: self._send(report | {"call": call}),
        )
        if definition.is_async:
            asyncio.run_coroutine_threadsafe(self._arun(call, definition, job, payload), self._loop)
        else:
            self._threads.submit(lambda: self._run(call, definition, job, payload))

    def _cancel(self, call: int) -> None:
        if job := self._running.get(call):
            job.cancelled.set()
            self._loop.call_soon_threadsafe(lambda: call in self._tasks and self._tasks[call].cancel())

    def _run(self, call: int, definition: Definition, job: Job, payload: Any) -> None:
        with self._attempt(call, definition, job) as reply:
            if not definition.transactional:
                return reply(definition.call(job, None, payload))
            with self._db.transaction() as tx:
                result = definition.call(job, tx, payload)
                with _answer(definition, job, result) as statement:
                    query(self._db, tx, *statement)
            reply(result)

    async def _arun(self, call: int, definition: Definition, job: Job, payload: Any) -> None:
        if task := asyncio.current_task():
            self._tasks[call] = task
        with self._attempt(call, definition, job) as reply:
            job.raise_if_cancelled()  # until now, there was no task to cancel
            if not definition.transactional:
                return reply(await definition.call(job, None, payload))
            async with self._db.atransaction() as tx:
                result = await definition.call(job, tx, payload)
                with _answer(definition, job, result) as statement:
                    await aquery(self._db, tx, *statement)
            reply(result)

    @contextmanager
    def _attempt(self, call: int, definition: Definition, job: Job) -> Iterator[Callable[[Any], None]]:
        """Yield the function that reports a result, and report a failure if the block raises."""

        def reply(result: Any) -> None:
            kind = "declined" if isinstance(result, Declined) else "done"
            self._daemon.send(f'{{"type":"{kind}","call":{call},"result":{encode(result, definition.options)}}}')

        self._send({"type": "started", "call": call})
        try:
            yield reply
        except Snooze as snooze:
            self._send({"type": "snooze", "call": call, "seconds": snooze.seconds})
        except BaseException as error:  # even after sys.exit() or a cancellation, the daemon waits for a reply
            self._report(error, job)
            self._send({"call": call} | _failure(error))
        finally:
            del self._running[call]
            self._tasks.pop(call, None)

    def _report(self, error: BaseException, job: Job) -> None:
        try:
            if self._on_error and not isinstance(error, AlreadyEnded):
                self._on_error(error, job)
        except Exception:
            logger.exception("on_error has raised an exception")


@contextmanager
def _answer(definition: Definition, job: Job, result: Any) -> Iterator[tuple[str, Params]]:
    """Yield the statement that finishes job in its transaction, and translate that statement's errors."""
    job.raise_if_cancelled()
    value = "jetbox.declined(%s::text::json)" if isinstance(result, Declined) else "%s::text::json"
    try:
        params = [job.id, definition.subject, encode(result, definition.options)]
        yield f"SELECT jetbox.answer_job(%s::text::uuid, %s::text, {value})::text", params
    except Exception as error:
        if sqlstate(error) == "JB002":
            raise AlreadyEnded("the job has already ended") from None
        if sqlstate(error) == "25P02":
            raise JetboxError(
                "the handler caught a SQL error, which has aborted its transaction: re-raise it, or use a savepoint"
            ) from error
        if sqlstate(error) == "22023":
            raise Permanent(
                "the result is larger than 900000 bytes: store it elsewhere and return a reference"
            ) from None
        raise


def _failure(error: BaseException) -> dict[str, Any]:
    kind = type(error)
    summary = traceback.TracebackException.from_exception(error)  # survives a __str__ that raises
    return {
        "type": "failed",
        "error": {
            "type": f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins.").replace(
                "jetbox._outcomes", "jetbox"
            ),
            "message": str(summary),
            "trace": "".join(summary.format()),
        },
        "permanent": isinstance(error, Permanent),
        "seconds": error.seconds if isinstance(error, RetryAfter) else 0,
    }
