"""Checks the application's connections, and ends transactions from the outside."""

import asyncio
import threading
from collections.abc import Coroutine
from concurrent.futures import wait
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any

from ._callbacks import application_loop
from ._coroutines import T, complete, enter, in_thread, off_loop
from ._daemon import logger
from ._database import SQL, adapter, is_asynchronous, transaction

_IDENTITY = "SELECT system_identifier || '/' || current_database() FROM pg_control_system()"
_XID = "SELECT pg_current_xact_id()::text"
_TERMINATE = "SELECT pg_terminate_backend(pid, 5000)::text FROM pg_stat_activity"  # waits for each session to end
_CANCEL = "SELECT pg_cancel_backend(pid)::text FROM pg_stat_activity"
# An idle session may belong to a pooler, which is about to give it to another client.
_LABELLED = """ WHERE strpos(application_name, %s::text) > 0
AND state <> 'idle' AND usename = session_user AND pid <> pg_backend_pid()"""
_STARTUP_TIMEOUT = 10


@dataclass(frozen=True)
class Monitor:
    """Its methods block, so they must not be called on the event loop."""

    db: Any
    loop: asyncio.AbstractEventLoop

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine that uses the adapter."""
        if is_asynchronous(self.db):
            return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result()
        return complete(coroutine)

    async def _begin(self, stack: AsyncExitStack) -> SQL:
        return SQL(self.db, await enter(stack, transaction(self.db)), is_asynchronous(self.db))

    async def _query_pooled(self, statement: str, *params: str) -> list[str]:
        async with AsyncExitStack() as stack:
            rows = await (await self._begin(stack))(statement, *params, role=None)
        return rows

    def _query_unpooled(self, statement: str, *params: str) -> list[str]:
        token = application_loop.set(self.loop)
        try:
            return adapter(self.db)._query_unpooled(statement, params)
        finally:
            application_loop.reset(token)

    def _query(self, statement: str, *params: str) -> list[str]:
        try:
            return self._query_unpooled(statement, *params)
        except Exception:  # the adapter cannot bypass its pool, or Postgres refuses another connection
            return self.run(self._query_pooled(statement, *params))

    def identity(self) -> str | None:
        """Return the text that identifies the application's database, or None if it is unavailable."""

        def query() -> list[str]:
            try:
                return self._query_unpooled(_IDENTITY)
            except NotImplementedError:
                return self.run(self._query_pooled(_IDENTITY))

        try:
            return in_thread(query).result(_STARTUP_TIMEOUT)[0]
        except Exception as error:
            logger.warning("could not check that the daemon and the application use the same database: %r", error)
            return None

    def has_one_connection(self) -> bool:
        """Report whether two concurrent transactions of the adapter are in fact the same transaction."""
        if (known := adapter(self.db)._has_one_connection()) is not None:
            return known
        ids: list[str] = []
        begun = threading.Event()

        def second() -> None:
            begun.wait()
            ids.extend(self.run(self._query_pooled(_XID)))

        other = in_thread(second)

        async def first() -> None:
            async with AsyncExitStack() as stack:
                stack.callback(begun.set)
                ids.extend(await (await self._begin(stack))(_XID))
                begun.set()
                if is_asynchronous(self.db):  # a pool with one connection makes the second transaction wait
                    await off_loop(lambda: wait([other], 3))
                else:
                    wait([other], 3)

        try:
            in_thread(lambda: self.run(first())).result(_STARTUP_TIMEOUT)
            other.result(_STARTUP_TIMEOUT)
        except Exception as error:
            logger.warning("could not check that the adapter gives each transaction its own connection: %r", error)
        return len(set(ids)) < len(ids)

    def terminate(self, session: str) -> bool:
        """End a session, given as "PID/XID", if it is still in that transaction. Returns False if the request fails.

        The transaction ID would not be enough, because Postgres may reuse it after a crash.
        """
        return self._stop(_TERMINATE + " WHERE pid || '/' || backend_xid = %s::text", session)

    def terminate_sessions(self, label: str) -> None:
        """End the statements and transactions of the child process that has label."""
        self._stop(_TERMINATE + _LABELLED, label)

    def cancel_statements(self, label: str) -> None:
        self._stop(_CANCEL + _LABELLED, label)

    def _stop(self, statement: str, param: str) -> bool:
        try:
            self._query(statement, param)
        except Exception as error:
            logger.warning("could not end the SQL of a stopped job: %r", error)
            return False
        return True
