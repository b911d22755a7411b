"""Keeps a task's code from using its connection after the task ends, and warns if it uses another thread's."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, NoReturn
from weakref import WeakSet

from django.db.backends.signals import connection_created

from .._daemon import warn_once
from .._database import ENDED
from .._outcomes import JetboxError

_owner: ContextVar[Any] = ContextVar("jetbox_connection", default=None)  # the transactional task's connection


class _EndedCursor:
    def close(self) -> None:
        """Postgres closes a server-side cursor with its transaction. A CLOSE would abort the next transaction."""

    def __getattr__(self, name: str) -> NoReturn:
        raise JetboxError(ENDED)


@contextmanager
def confined(wrapper: Any) -> Iterator[None]:
    """Wrap a task's code. Afterwards, the cursors that it has created can no longer use the connection."""
    cursors: WeakSet[Any] = WeakSet()

    def track(make: Callable[[Any], Any], raw: Any) -> Any:
        cursors.add(cursor := make(raw))
        return cursor

    methods = {name: getattr(wrapper, name) for name in ("make_cursor", "make_debug_cursor")}
    vars(wrapper).update({name: partial(track, make) for name, make in methods.items()})
    token = _owner.set(wrapper)
    try:
        yield
    finally:
        _owner.reset(token)
        vars(wrapper).update(methods)
        for cursor in list(cursors):
            cursor.cursor = _EndedCursor()


def _warn_if_outside(execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]) -> Any:
    owner, wrapper = _owner.get(), context["connection"]
    if owner and owner is not wrapper and owner.alias == wrapper.alias and owner.in_atomic_block:
        warn_once(
            "a transactional task has run a query in another thread, as asyncio.run does, so the query is outside the "
            "task's transaction: use async_to_sync, or define the task with async def"
        )
    return execute(sql, params, many, context)


def _watch(connection: Any, **kwargs: Any) -> None:
    owner = _owner.get()
    if owner and owner is not connection and _warn_if_outside not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _warn_if_outside)  # execute_wrapper() removes the last one


connection_created.connect(_watch)
