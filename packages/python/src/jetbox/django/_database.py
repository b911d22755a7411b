"""The adapter for Django's connections, which belong to the current thread. Its transactions are therefore None."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from functools import cache
from typing import Any

from django.db import close_old_connections, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from .._connection import connection_string
from .._coroutines import Scope
from .._database import (
    ABORTED,
    UNFINISHED,
    Adapter,
    CommitFailed,
    Params,
    has_label,
    label_session,
    mark_outcome_unknown,
    warning_about_long_wait,
)
from .._outcomes import JetboxError
from ._confinement import confined

_IN_ERROR = 3  # libpq's status of an aborted transaction, in psycopg 2 and 3


class DjangoDatabase(Adapter):
    def __init__(self, alias: str) -> None:
        self.alias = alias

    def url(self) -> str:
        connection = connections[self.alias]
        if connection.vendor != "postgresql":
            raise JetboxError(f"jetbox needs PostgreSQL: change the ENGINE of DATABASES[{self.alias!r}]")
        return connection_string(connection.get_connection_params())

    def pool_size(self) -> int:
        return self._pool_limit() or 10

    def _pool_limit(self) -> int | None:
        pool = getattr(connections[self.alias], "pool", None)
        return int(pool.max_size) if pool else None

    def _connections_needed(self, jobs: int, transactions: int) -> int:
        return jobs  # each thread has one connection, which it keeps until its task ends

    def _has_password_function(self) -> bool:
        """Report whether the backend overrides get_connection_params, as backends for token authentication do."""
        return not type(connections[self.alias]).get_connection_params.__module__.startswith("django.")

    def refuse_other_transaction(self) -> None:
        """Raise JetboxError if a new task would be committed now, while the caller's transaction can still fail."""
        if connections[self.alias].in_atomic_block:
            return
        for other in connections.all(initialized_only=True):
            if other.in_atomic_block:
                raise JetboxError(
                    f"the task would be enqueued in the database {self.alias}, outside of the open transaction in "
                    f"{other.alias}: set the backend's option database to {other.alias!r}, or enqueue it in "
                    "transaction.on_commit"
                )

    def query(self, tx: None, sql: str, params: Params) -> list[str]:
        wrapper = connections[self.alias]
        with warning_about_long_wait() if not wrapper.connection and self._pool_limit() else nullcontext():
            cursor = wrapper.cursor()
        with cursor:
            cursor.execute(sql, params)
            return [row[0] for row in cursor.fetchall()]

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with fresh_connections(), self._atomic(connections[self.alias]):
            with connections[self.alias].cursor() as cursor:
                cursor.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            yield

    @contextmanager
    def _atomic(self, wrapper: Any) -> Iterator[None]:
        """The only place that opens a task's transaction, and lets Django reuse the connection afterwards.

        The caller must be inside fresh_connections, as every task is.
        """
        depth, raw, failed = len(wrapper.atomic_blocks), None, True
        try:
            with transaction.atomic(self.alias):  # BEGIN is not sent until the first statement
                try:
                    yield
                except CommitFailed as commit:
                    raw = wrapper.connection
                    with wrapper.wrap_database_errors:
                        raise commit.error from None
                if wrapper.connection.info.transaction_status == _IN_ERROR:  # COMMIT would silently roll back
                    raise JetboxError(ABORTED)
                raw = wrapper.connection
            failed = False
        except Exception as error:
            if raw and raw.closed:
                mark_outcome_unknown(error)
            raise
        finally:
            if len(wrapper.atomic_blocks) > depth:  # Django would not reconnect until that block has ended
                _disconnect(wrapper)
                del connections[self.alias]
            if failed:  # the receivers of task_finished need a connection that works
                close_old_connections()

    @contextmanager
    def _lent(self, tx: None) -> Iterator[None]:
        wrapper = connections[self.alias]
        depth = len(wrapper.atomic_blocks)
        try:
            with confined(wrapper):
                yield
        except BaseException:
            if not wrapper.closed_in_transaction:
                wrapper.needs_rollback = False  # lets jetbox inspect the transaction, which the error still rolls back
            raise
        if len(wrapper.atomic_blocks) > depth:
            raise JetboxError(UNFINISHED)

    def _on_commit(self, tx: None, callback: Callable[[], None]) -> None:
        transaction.on_commit(callback, self.alias)

    def _scripted_transaction(self) -> Scope | None:
        wrapper = connections[self.alias]
        return self._atomic(wrapper) if wrapper.Database.__name__ == "psycopg" else None

    async def _script(self, tx: None, sql: str, params: Params) -> list[str]:
        return _run_script(connections[self.alias], sql, params, is_last=False)

    async def _last_script(self, tx: None, sql: str, params: Params) -> list[str]:
        """Send COMMIT too, if possible. Django's own commit then sends nothing, but still runs on_commit callbacks."""
        return _run_script(connections[self.alias], sql, params, is_last=True)

    def _inlines_parameters(self) -> bool:
        options = connections[self.alias].settings_dict["OPTIONS"]
        return not (options.get("server_side_binding") or options.get("cursor_factory"))

    @contextmanager
    def _nested(self, tx: None) -> Iterator[None]:
        with transaction.atomic(self.alias):
            yield

    def _has_one_connection(self) -> bool:
        return False

    def _query_unpooled(self, sql: str, params: Params) -> list[str]:
        wrapper = connections[self.alias]
        with closing(wrapper.Database.connect(**wrapper.get_connection_params())) as raw, raw.cursor() as cursor:
            cursor.execute(sql, params)
            return [row[0] for row in cursor.fetchall()]

    def _label_sessions(self, label: str) -> None:
        def connected(connection: Any, **kwargs: Any) -> None:
            raw = connection.connection
            if connection.vendor == "postgresql" and raw and not has_label(raw, label):
                label_session(raw, label)

        connection_created.connect(connected, weak=False)
        for connection in connections.all(initialized_only=True):
            connected(connection)

    def _discarder(self, tx: None) -> Callable[[], Awaitable[None]]:
        wrapper = connections[self.alias]

        async def discard() -> None:
            _disconnect(wrapper)  # Django does not reconnect until the task has left its atomic block

        return discard


def _only_commits(wrapper: Any) -> bool:
    """Report whether leaving the current atomic block would send COMMIT, with nothing before it or in its place."""
    kind, base = type(wrapper), vars(BaseDatabaseWrapper)
    is_outermost = wrapper.commit_on_exit and not wrapper.savepoint_ids and not wrapper.connection._num_transactions
    return bool(is_outermost and kind.commit is base["commit"] and kind._commit is base["_commit"])


@cache
def _load_script() -> Callable[..., Any]:
    from .._scripts import script  # needs psycopg 3, but the application may use psycopg2

    return script


def _run_script(wrapper: Any, sql: str, params: Params, *, is_last: bool) -> list[str]:
    wrapper.validate_no_broken_transaction()
    raw = wrapper.connection
    commit = is_last and not raw.closed and _only_commits(wrapper)
    with wrapper.wrap_database_errors, raw.lock:
        try:
            return list(raw.wait(_load_script()(raw, sql, params, commit=commit)))
        except wrapper.Database.Error as error:
            if commit and raw.closed:
                raise CommitFailed(error) from None
            raise


def _disconnect(wrapper: Any) -> None:
    """Close a connection from any thread. wrapper.close alone would give it to Django's pool while it is open."""
    if raw := wrapper.connection:
        with getattr(raw, "lock", nullcontext()):  # psycopg 3 may crash if it is closed during a statement
            raw.pgconn.finish() if hasattr(raw, "pgconn") else raw.close()
    wrapper.inc_thread_sharing()
    try:
        wrapper.close()
    finally:
        wrapper.dec_thread_sharing()


@contextmanager
def fresh_connections() -> Iterator[None]:
    """Treat connections as Django does around a request, which applies CONN_MAX_AGE and drops broken ones."""
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()
