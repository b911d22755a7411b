"""Protects a SQLAlchemy connection from the threads and tasks that a handler has left running."""

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, NoReturn

from sqlalchemy.exc import DBAPIError
from sqlalchemy.util import await_only

from ._database import ABORTED, ENDED, sqlstate
from ._outcomes import JetboxError

_STATEMENT_METHODS = ("execute", "exec_driver_sql", "scalar")


def refuse(*args: object, **kwargs: object) -> NoReturn:
    raise JetboxError(ENDED)


class _TaskLock:
    """A reentrant lock for asyncio tasks, used in SQLAlchemy's greenlets. An RLock cannot tell the tasks apart."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._owner: asyncio.Task[Any] | None = None
        self._depth = 0

    def __enter__(self) -> None:
        task = asyncio.current_task()
        if not self._depth or self._owner is not task:
            await_only(self._lock.acquire())
            self._owner = task
        self._depth += 1

    def __exit__(self, *error: object) -> None:
        self._depth -= 1
        if not self._depth:
            self._lock.release()


class StatementGuard:
    """Runs a connection's statements one at a time, and keeps them from outliving the transaction.

    On exit, it waits for statements in flight and refuses new statements. If the block ends normally but a failed
    statement has aborted the transaction, it raises JetboxError.

    Pass reopen=True if the caller owns the connection: its original methods are then restored on exit.
    """

    def __init__(self, connection: Any, *, reopen: bool = False) -> None:
        self._connection, self._reopen = connection, reopen
        self._methods = {name: getattr(connection, name) for name in (*_STATEMENT_METHODS, "invalidate")}
        self._lock = _TaskLock() if connection.dialect.is_async else threading.RLock()
        self._failed = self._closed = False

    def __enter__(self) -> None:
        for name in _STATEMENT_METHODS:
            setattr(self._connection, name, partial(self._execute, self._methods[name]))
        self._connection.invalidate = self._invalidate

    def __exit__(self, kind: object, *error: object) -> None:
        with self._lock:
            self._closed = True
        if self._reopen:
            vars(self._connection).update(self._methods)
        if not kind and self._failed:  # after an error, COMMIT would silently roll back
            raise JetboxError(ABORTED)

    def _execute(self, method: Callable[..., object], /, *args: Any, **kwargs: Any) -> object:
        with self._lock:
            if self._closed:
                refuse()
            try:
                result = method(*args, **kwargs)
            except DBAPIError as error:
                self._failed |= bool(sqlstate(error))
                raise
            self._failed = False  # a rollback to a savepoint also passes through here
            return result

    def _invalidate(self, *args: Any, **kwargs: Any) -> None:
        with self._lock:  # a driver may crash if its connection is closed during a statement
            self._methods["invalidate"](*args, **kwargs)
