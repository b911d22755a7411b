"""One attempt of a job. The worker, its child processes and the test helpers all call handlers through it."""

import asyncio
import base64
import inspect
import json
import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, nullcontext, suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from ._arguments import Arguments, split_headers
from ._callbacks import limited
from ._coroutines import Scope, enter, enter_middleware
from ._daemon import logger
from ._database import ABORTED, SQL, TAKEN_OVER, adapter, sqlstate, transaction
from ._definition import Definition
from ._job import Job, parse_time
from ._monitor import Monitor
from ._outcomes import AlreadyEnded, Declined, Deferred, JetboxError, Permanent, RetryAfter, Snooze

ErrorHook = Callable[[BaseException, Job], object]
RunMiddleware = Callable[[Job, Any], Scope | Awaitable[Scope]]
Send = Callable[[str], None]

STARTED = '{"type":"started",'  # the prefix of the line that reports the start of a job

_NAME_JOB = "set_config('jetbox.message', %s::text, true)"  # jetbox.cancel does not cancel the job with this ID
# A change to a session's setting is undone by a rollback, so the setting later shows whether a handler has committed.
_START = f"""SELECT concat_ws(' ', set_config('jetbox.committed', pg_current_xact_id()::text, false), pg_backend_pid(),
{_NAME_JOB}, current_setting('role'))"""
_BEGIN_AND_START = f"BEGIN ISOLATION LEVEL READ COMMITTED; {_START}"
_COMMITTED = "SELECT current_setting('jetbox.committed', true)"
# This is a separate statement, because the handler's role may not be allowed to use the schema jetbox.
_RESTORE = "SELECT set_config('role', %s::text, true)"
_CHECK = "jetbox.check_transaction(%s::text::xid8)"
_ANSWER = f"SELECT jetbox.finish_job(%s::text::uuid, %s::text, {{result}})::text WHERE {_CHECK}"
# _RESTORE and _ANSWER with literals. Postgres plans a script for each job, so this avoids needless queries and casts.
_FINISH = "SET LOCAL role = %s; SELECT jetbox.finish_job(%s, %s, {result}) WHERE jetbox.check_transaction(%s)"


@dataclass(frozen=True)
class Handlers:
    """Everything that is needed to run an application's jobs."""

    db: Any
    middleware: Sequence[RunMiddleware]
    on_error: ErrorHook | None
    jobs: dict[str, Definition] = field(default_factory=dict)  # by subject
    disconnect_after: float = 1  # seconds for a cancelled handler to end its transaction by itself


class Attempt:
    """Runs on the event loop if its job is asynchronous. Otherwise it runs in a thread, and never suspends.

    line is a job as in packages/PROTOCOL.md. In a test, nested replaces the transaction, and there may be no loop.
    """

    def __init__(
        self,
        handlers: Handlers,
        line: Mapping[str, Any],
        send: Send,
        loop: asyncio.AbstractEventLoop | None,
        nested: Scope | None = None,
    ) -> None:
        self._handlers, self._loop, self._nested = handlers, loop, nested
        self._send, self._call_number = send, line["call"]
        self._adapter = adapter(handlers.db)
        self._monitor = Monitor(handlers.db, loop) if loop and not nested else None
        self._payload: Any = base64.b64decode(line["payload_base64"]) if "payload_base64" in line else line["payload"]
        headers, self._form = split_headers(line["headers"])
        is_final = self._form and self._form.get("batch")
        self.definition = handlers.jobs[line["handler"]]
        self.job = Job(
            id=line["id"],
            name=self.definition.name,
            key=line.get("key"),
            headers=headers,
            attempt=line["attempt"],
            idempotency_key=line["idempotency_key"],
            cursor=line.get("cursor"),
            enqueued_at=parse_time(line.get("enqueued_at")),
            expires_at=parse_time(line.get("expires_at")),
            priority=line.get("priority", 0),
            batch=self._payload.get("batch") if is_final and isinstance(self._payload, dict) else None,
            _send=lambda report: send(json.dumps(report | {"call": line["call"]}, allow_nan=False)),
        )
        self.in_test = nested is not None
        self.result: Any = None
        self.encoded = "null"
        self.inner_task: asyncio.Task[Any] | None = None
        self._task: asyncio.Task[Any] | None = None  # while it awaits the handler
        self._xid = self._session = ""  # the latter is for Monitor.terminate
        self._committed = False  # whether jetbox has seen its own COMMIT succeed
        self._ended = threading.Event()
        self._discard: Callable[[], Awaitable[None]] | None = None  # set while the handler has the connection
        self._discarding = threading.Lock()

    @cached_property
    def arguments(self) -> Arguments:
        return self.definition.parameters.restore(self._payload, self._form)

    async def run(self) -> None:
        """Call the handler, and set result and encoded. Raises unless the job has succeeded."""
        async with AsyncExitStack() as stack:
            await enter(stack, self._adapter._job_scope(self.in_test))
            stack.enter_context(self.definition.observe(self))
            if self.definition.transactional:
                await self._transact()
            else:
                self._start()
                await self._call(None)

    def _start(self) -> None:
        if self.job.cancelled.is_set():
            raise Deferred("the job was stopped before it had started")
        self._send(f'{STARTED}"call":{self._call_number},"session":"{self._session}"}}')  # in case a child dies

    async def _call(self, tx: Any) -> None:
        async with AsyncExitStack() as stack:
            if self.definition.transactional:
                await enter(stack, self._adapter._lent(tx))
            for middleware in self._handlers.middleware:
                await enter_middleware(stack, middleware(self.job, tx))
            try:
                self.result = await self._resolve(self.definition.call(self, tx))
                self.encoded = self.definition.encode(self.result, self._handlers.jobs)
                if self.definition.transactional:
                    await self._adapter._flush(tx)
                return
            except BaseException as error:
                suppressed = error
                raise
        raise suppressed  # middleware cannot turn a failure into a success

    async def _resolve(self, result: Any) -> Any:
        """Await whatever a handler or its decorators have returned."""
        if inspect.isawaitable(result):
            if self.definition.is_async:
                result = await self._await(result)
            elif self._loop:
                result = asyncio.run_coroutine_threadsafe(self._await(result), self._loop).result()
            else:
                result = asyncio.run(self._await(result))
        if (inspect.isgenerator(result) and result.__name__ != "<genexpr>") or inspect.isasyncgen(result):
            raise JetboxError(f"the job {self.job.name} returned a generator, whose code has not run: remove its yield")
        if isinstance(result, Permanent | RetryAfter | Snooze):
            raise result
        return result

    async def _await(self, result: Any) -> Any:
        self._task = asyncio.current_task()
        if self.job.cancelled.is_set():
            asyncio.get_running_loop().call_soon(self._interrupt)
        try:
            while inspect.isawaitable(result):
                result = await result
            return result
        except (SystemExit, KeyboardInterrupt) as error:
            if self.definition.is_async or self.in_test:
                raise
            raise RuntimeError("the handler tried to exit") from error  # in a task of its own, it would stop the loop
        finally:
            self._task = None

    async def _transact(self) -> None:
        try:
            await self._in_transaction()
        except BaseException as error:
            # Checked outside the transaction block, because leaving the block can also raise when Django reconnects.
            if not self._xid and not self.in_test and isinstance(error, Exception):
                raise Deferred("the job got no connection") from error
            if not self._committed:
                raise  # if only the response to COMMIT was lost, the daemon finds the answer and ignores the failure
            logger.exception("the job %s has been committed, but an error followed", self.job.id)
            await self.report(error)
        finally:
            self._ended.set()

    async def _in_transaction(self) -> None:
        db = self._handlers.db
        async with AsyncExitStack() as stack:
            scripted = None if self.in_test else self._adapter._scripted_transaction()
            tx = await enter(stack, self._nested or scripted or transaction(db))
            sql = SQL(db, self._adapter._underlying(tx), self.definition.is_async)
            if scripted:
                [start] = await SQL(db, sql.tx, sql.asynchronous, self._adapter._script)(_BEGIN_AND_START, self.job.id)
            else:
                [start] = await sql(_START, self.job.id)
            xid, pid, _, role = start.split(" ", 3)
            self._xid, self._session = xid, f"{pid}/{int(xid) % 2**32}"  # pg_stat_activity omits the epoch
            if not self.in_test:
                self._adapter._on_commit(tx, self._note_commit)
            try:
                await self._call_in(tx, sql, role)
                await (self._resume(sql, role) if self.in_test else self._answer(sql, role, bool(scripted)))
                if self.in_test:  # the test's transaction continues
                    await sql(f"SELECT {_NAME_JOB}", "")
                return
            except BaseException as error:
                if sqlstate(error) == "JB006" and not isinstance(error, Permanent):
                    raise Permanent(TAKEN_OVER) from None
                if sqlstate(error) == "25P02" and not isinstance(error, Permanent):
                    await self._check_not_committed(sql, error)
                    raise JetboxError(ABORTED) from error
                suppressed = error
                raise
        raise suppressed  # the adapter has rolled back without an exception, as it does for psycopg.Rollback

    def _note_commit(self) -> None:
        self._committed = True

    async def _call_in(self, tx: Any, sql: SQL, role: str) -> None:
        """Call the handler. After a failure, find out whether it has ended the transaction itself."""
        self._discard = self._adapter._discarder(tx)
        try:
            try:
                self._start()
                await self._call(tx)
                self.job.raise_if_cancelled()
            finally:
                with self._discarding:
                    self._discard = None
        except BaseException as error:
            try:
                await self._resume(sql, role)
            except Exception as unusable:
                if sqlstate(unusable) == "JB006":
                    raise Permanent(TAKEN_OVER) from error
                if sqlstate(unusable) == "25P02" and sqlstate(error) != "25P02":  # otherwise the caller checks
                    await self._check_not_committed(sql, error)
                logger.debug("the transaction of the job %s is aborted or lost: %r", self.job.id, unusable)
            raise

    async def _check_not_committed(self, sql: SQL, error: BaseException) -> None:
        """Raise Permanent if the aborted transaction is not the job's, but follows a COMMIT by the handler."""
        if self.in_test:
            return
        with suppress(Exception):  # adapters expect rows; if the statement itself fails, so does the next one
            await sql("ROLLBACK AND CHAIN")
        try:
            committed = await sql(_COMMITTED)
        except Exception as lost:
            logger.warning("could not check whether the failed job %s has run COMMIT: %r", self.job.id, lost)
            return
        if committed == [self._xid]:
            raise Permanent(TAKEN_OVER) from error

    async def _resume(self, sql: SQL, role: str) -> None:
        """Restore the role, and check that the transaction is intact."""
        await sql(_RESTORE, role, role=None)
        await sql(f"SELECT {_CHECK}::text", self._xid)

    async def _answer(self, sql: SQL, role: str, scripted: bool) -> None:
        """Restore the role, and store the result."""
        result = "jetbox.declined({})" if isinstance(self.result, Declined) else "{}"
        params = (self.job.id, self.definition.subject, self.encoded, self._xid)
        try:
            # A result may contain sensitive data, so inline it only if the driver would inline it anyway.
            if scripted and (self.encoded == "null" or self._adapter._inlines_parameters()):
                script = SQL(sql.db, sql.tx, sql.asynchronous, self._adapter._last_script)
                await script(_FINISH.format(result=result.format("%s::json")), role, *params)
            else:
                await sql(_RESTORE, role, role=None)
                await sql(_ANSWER.format(result=result.format("%s::text::json")), *params)
        except Exception as error:
            if sqlstate(error) == "JB002":
                raise AlreadyEnded("the job has already ended") from None
            if sqlstate(error) == "55P03":  # an open transaction is cancelling the job, and may need its locks
                raise Snooze(1) from None
            raise

    def cancel(self) -> None:
        """Ask the handler to stop, and end its transaction if it does not. This can be called from any thread."""
        self.job.cancelled.set()
        if self._loop:
            self._loop.call_soon_threadsafe(self._interrupt)
        if self._xid and self._monitor:
            threading.Thread(target=self._abort, args=[self._monitor], name="jetbox-abort", daemon=True).start()

    def _interrupt(self) -> None:
        if self._task:
            self._task.cancel()

    def _abort(self, monitor: Monitor) -> None:
        while not self._ended.wait(self._handlers.disconnect_after):
            if monitor.terminate(self._session):
                break
        if not self._ended.wait(self._handlers.disconnect_after):
            monitor.run(self._discard_connection())

    async def _discard_connection(self) -> None:
        # On the event loop, holding the lock across an await could block the handler's task, and with it the loop.
        with nullcontext() if self.definition.is_async else self._discarding:
            if self._discard:
                await self._discard()

    async def report(self, error: BaseException) -> None:
        """Pass error to on_error, if it is a failure. In a thread without an event loop, this never suspends."""
        if not (self._handlers.on_error and is_failure(error)):
            return
        try:
            async with AsyncExitStack() as stack:
                await enter(stack, self._adapter._job_scope(self.in_test))
                result = self._handlers.on_error(error, self.job)
                if not inspect.isawaitable(result) or asyncio.isfuture(result):  # a task runs by itself
                    return
                if self._loop and not asyncio._get_running_loop():
                    asyncio.run_coroutine_threadsafe(limited(result), self._loop).result()
                else:
                    await limited(result)
        except BaseException:  # the daemon is still waiting for the reply
            logger.exception("on_error has raised an exception")


def is_failure(error: BaseException) -> bool:
    return not isinstance(error, Snooze | Deferred | AlreadyEnded)
