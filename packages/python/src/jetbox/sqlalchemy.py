"""Adapters for SQLAlchemy. Transactional jobs receive a session from the application's sessionmaker.

The session joins a transaction that jetbox owns, so its commit and rollback work on savepoints.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    closing,
    contextmanager,
    nullcontext,
)
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, Engine, QueuePool, StaticPool, TextClause, event, inspect, text
from sqlalchemy.exc import DBAPIError, InvalidRequestError
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.util import greenlet_spawn

from ._connection import CannotPass, connection_string, from_asyncpg, tls_of
from ._coroutines import Scope
from ._database import ABORTED, TAKEN_OVER, Adapter, Params, label_session, sqlstate, warning_about_long_wait
from ._outcomes import JetboxError, Permanent
from ._statement_guard import StatementGuard, refuse

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_sessionmaker

_CONNECTION = "jetbox.connection"  # the key in the info of a session that has joined jetbox's transaction
_RELEASED = "jetbox.released"  # the session.info key that is set once jetbox has committed the session
_capturing = ContextVar("jetbox_capturing", default=False)


class _Captured(Exception):
    """Carries the arguments with which an engine was about to connect. Engines do not expose their connect_args."""

    cargs: list[Any]
    cparams: dict[str, Any]


def _capture(dialect: object, record: object, cargs: list[Any], cparams: dict[str, Any]) -> None:
    if _capturing.get():
        captured = _Captured()  # the pool logs its message, which must not contain the password
        captured.cargs, captured.cparams = cargs, cparams
        raise captured


def _tls_of_connection(connection: Any) -> str | None:
    """Return the connection's TLS level. Only psycopg 2 and 3 expose it, so assume the strictest for other drivers."""
    info = getattr(connection, "info", None)
    if info and hasattr(info, "get_parameters"):
        return tls_of(info.get_parameters())
    return tls_of(info.dsn_parameters) if info and hasattr(info, "dsn_parameters") else "verify-full"


def _statement(sql: str, params: Params) -> TextClause:
    values = {f"p{i}": value for i, value in enumerate(params)}
    return text(sql % tuple(f"(:{name})" for name in values)).bindparams(**values)


def _release(session: Session) -> None:
    """Flush a joined session, and release its savepoint. A second call does nothing unless there is new work."""
    if _RELEASED in session.info and not (session.in_transaction() or session.new or session.dirty or session.deleted):
        return  # another commit would only run the application's listeners again
    session.info[_RELEASED] = True
    try:
        session.commit()
    except DBAPIError as error:
        if sqlstate(error) in ("3B001", "25P01"):  # the savepoint has ended together with the transaction
            raise Permanent(TAKEN_OVER) from None
        if sqlstate(error) == "25P02":
            session.rollback()  # otherwise SQLAlchemy rejects even a rollback to an outer savepoint
            raise JetboxError(ABORTED) from None
        raise


@contextmanager
def _joined(session: Any, connection: Connection) -> Iterator[None]:
    """Confine a synchronous session to the transaction of connection, and make it unusable afterwards."""
    choose_bind, close = session.get_bind, session.close

    def get_bind(*args: Any, **kwargs: Any) -> Any:  # binds or a subclass could otherwise choose a second connection
        bind = choose_bind(*args, **kwargs)
        if bind.engine.pool is not connection.engine.pool:
            return bind
        theirs, ours = (b.get_execution_options().get("schema_translate_map") for b in (bind, connection))
        if theirs and theirs != ours:
            raise JetboxError("a job has only one connection: set schema_translate_map on the statement, not on a bind")
        return connection

    session.get_bind, session.info[_CONNECTION] = get_bind, connection
    session.close = session.expunge_all  # leaving `with session:` must not discard the work of a job that succeeds
    try:
        yield
        _release(session)
    except BaseException:
        session.get_bind = refuse
        try:
            close()
        except Exception:  # the savepoint is gone, or another task is using the session; the first error says why
            connection.invalidate()
        raise
    else:
        close()
    finally:
        session.get_bind = session.begin = refuse
        session.autobegin = False


def _refresh(session: Session) -> None:
    """Show the changes of a job in the objects that the test has loaded."""
    for instance in list(session):
        state: Any = inspect(instance)
        try:
            if loaded := set(state.attrs.keys()) - state.unloaded:
                session.refresh(instance, loaded)
        except InvalidRequestError:  # the job has deleted it
            if instance in session:
                session.expunge(instance)


class _Sessions(Adapter):
    """The synchronous implementation. The asynchronous adapter runs it in greenlets, as SQLAlchemy itself does."""

    _sessions: Any

    @property
    def _engine(self) -> Engine:
        bind = self._sessions.kw.get("bind")
        engine = getattr(bind, "sync_engine", bind)
        if not isinstance(engine, Engine):
            raise JetboxError(
                "the sessionmaker has a single connection or no bind, but jetbox needs a pool: bind it to an engine"
            )
        return engine

    def url(self) -> str:
        return connection_string(self._parameters())

    def _has_password_function(self) -> bool:
        listeners: Any = self._engine.dialect.dispatch
        return callable(self._parameters().get("password")) or len(listeners.do_connect) > 1  # one is _capture

    def _parameters(self) -> dict[str, Any]:
        """Return the arguments with which the engine would now connect, under libpq's names."""
        if not event.contains(self._engine, "do_connect", _capture):
            event.listen(self._engine, "do_connect", _capture)
        token, pool = _capturing.set(True), self._engine.pool.recreate()
        try:
            with closing(pool.connect()) as connection:
                tls = _tls_of_connection(connection.driver_connection)
        except _Captured as captured:
            params = captured.cparams | {"dsn": next(filter(None, captured.cargs), captured.cparams.get("dsn"))}
            return from_asyncpg(params) if self._engine.driver == "asyncpg" else params
        except Exception as error:
            raise CannotPass("creator or do_connect", "verify-full") from error
        finally:
            _capturing.reset(token)
            pool.dispose()
        raise CannotPass("creator or do_connect", tls)

    def pool_size(self) -> int:
        pool = self._engine.pool
        return pool.size() if isinstance(pool, QueuePool) and pool.size() else 10

    def _pool_limit(self) -> int | None:
        pool = self._engine.pool
        if isinstance(pool, QueuePool) and pool.size() and pool._max_overflow >= 0:
            return pool.size() + pool._max_overflow
        return None

    def _watching_pool(self, tx: Any) -> AbstractContextManager[None]:
        """Warn about a long wait for the pool. A session takes a connection only when it runs its first statement."""
        pool = getattr(self._sessions.kw.get("bind"), "pool", None)
        is_exhausted = isinstance(pool, QueuePool) and not pool.checkedin() and pool.checkedout() >= pool.size()
        return warning_about_long_wait() if is_exhausted and hasattr(tx, "get_bind") else nullcontext()

    def _has_one_connection(self) -> bool:
        return isinstance(self._engine.pool, StaticPool)

    def _query_unpooled(self, sql: str, params: Params) -> list[str]:
        engine = Engine(self._engine.pool.recreate(), self._engine.dialect, self._engine.url)
        try:
            with engine.connect() as connection:
                return list(connection.scalars(_statement(sql, params)))
        finally:
            engine.dispose()

    def _label_sessions(self, label: str) -> None:
        def checkout(connection: Any, record: Any, proxy: object) -> None:
            if label not in record.info:  # record.info is cleared for each new connection
                label_session(connection, label)
                record.info[label] = True

        event.listen(self._engine, "checkout", checkout)

    @contextmanager
    def _session(self, connection: Connection) -> Iterator[Any]:
        session = self._sessions(bind=self._bind(connection), join_transaction_mode="create_savepoint")
        with _joined(getattr(session, "sync_session", session), connection):
            yield session

    def _bind(self, connection: Connection) -> Any:
        return connection

    @contextmanager
    def _transaction(self) -> Iterator[Any]:
        with self._engine.connect() as connection:
            connection.execution_options(isolation_level="READ COMMITTED")
            with connection.begin() as transaction:
                with StatementGuard(connection), self._session(connection) as session:
                    yield session
                if not transaction.is_active:
                    raise JetboxError(TAKEN_OVER)

    @contextmanager
    def _savepoint(self, tx: Session | Connection) -> Iterator[Any]:
        if isinstance(tx, Session):
            tx.flush()
        connection = tx.connection() if isinstance(tx, Session) else tx
        with connection.begin_nested(), StatementGuard(connection, reopen=True), self._session(connection) as session:
            yield session
        if isinstance(tx, Session):
            _refresh(tx)

    def _underlying(self, tx: Any) -> Any:
        return tx.bind if _CONNECTION in tx.info else tx

    def _discarder(self, tx: Any) -> Callable[[], Awaitable[None]] | None:
        async def discard() -> None:
            if not ((connection := tx.info[_CONNECTION]).closed or connection.invalidated):
                connection.detach()

        return discard if _CONNECTION in tx.info else None


class SQLAlchemy(_Sessions):
    def __init__(self, engine: Engine | sessionmaker[Any]) -> None:
        """Pass the application's sessionmaker, so that jobs get its class, options and listeners."""
        maker: Any = getattr(engine, "session_factory", engine)
        self._sessions = maker if callable(maker) else sessionmaker(maker)

    def query(self, tx: Session, sql: str, params: Params) -> list[str]:
        with self._watching_pool(tx):
            return list(tx.scalars(_statement(sql, params)))

    def transaction(self) -> AbstractContextManager[Session]:
        return self._transaction()

    def _nested(self, tx: Any) -> Scope:
        return self._savepoint(tx() if isinstance(tx, scoped_session) else tx)

    async def _flush(self, tx: Any) -> None:
        if _CONNECTION in tx.info:
            _release(tx)


@asynccontextmanager
async def _in_greenlets(scope: AbstractContextManager[Any]) -> AsyncIterator[Any]:
    value = await greenlet_spawn(scope.__enter__)
    end = partial(greenlet_spawn, scope.__exit__)
    try:
        yield value
    except BaseException as error:
        await asyncio.shield(
            end(type(error), error, error.__traceback__)
        )  # a cancellation must not leak the connection
        raise
    await asyncio.shield(end(None, None, None))


class AsyncSQLAlchemy(_Sessions):
    def __init__(self, engine: "AsyncEngine | async_sessionmaker[Any]") -> None:
        """Pass the application's async_sessionmaker, so that jobs get its class, options and listeners."""
        from sqlalchemy.ext.asyncio import async_sessionmaker  # needs greenlet, which synchronous applications may lack

        maker: Any = getattr(engine, "session_factory", engine)
        self._sessions = maker if callable(maker) else async_sessionmaker(maker, expire_on_commit=False)

    async def aquery(self, tx: "AsyncSession", sql: str, params: Params) -> list[str]:
        with self._watching_pool(tx):
            return list(await tx.scalars(_statement(sql, params)))

    def atransaction(self) -> "AbstractAsyncContextManager[AsyncSession]":
        return _in_greenlets(self._transaction())

    def _bind(self, connection: Connection) -> Any:
        from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

        return AsyncConnection(AsyncEngine(connection.engine), connection)

    def _nested(self, tx: Any) -> Scope:
        tx = tx() if callable(tx) else tx  # an async_scoped_session
        return _in_greenlets(self._savepoint(tx.sync_session if hasattr(tx, "sync_session") else tx.sync_connection))

    async def _flush(self, tx: Any) -> None:
        if _CONNECTION in tx.info:
            await tx.run_sync(_release)

    def _query_unpooled(self, sql: str, params: Params) -> list[str]:
        # The application's event loop may be blocked.
        return asyncio.run(greenlet_spawn(super()._query_unpooled, sql, params))
