"""Adapters for SQLAlchemy. Transactional jobs receive a session that is in a transaction.

The session joins a transaction that jetbox owns, so a handler that calls commit() only flushes its changes.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING

from sqlalchemy import Engine, QueuePool, TextClause, text
from sqlalchemy.orm import Session

from ._database import Params

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession


def _statement(sql: str, params: Params) -> TextClause:
    values = {f"p{i}": value for i, value in enumerate(params)}
    return text(sql % tuple(f"(:{name})" for name in values)).bindparams(**values)


class _Engine:
    _engine: Engine

    def url(self) -> str:
        return self._engine.url.set(drivername="postgresql").render_as_string(hide_password=False)

    def pool_size(self) -> int:
        pool = self._engine.pool
        return pool.size() if isinstance(pool, QueuePool) and pool.size() else 10


class SQLAlchemy(_Engine):
    def __init__(self, engine: Engine) -> None:
        self._engine = engine.execution_options(isolation_level="READ COMMITTED")

    def query(self, tx: Session, sql: str, params: Params) -> list[str]:
        return list(tx.scalars(_statement(sql, params)))

    @contextmanager
    def transaction(self) -> Iterator[Session]:
        with self._engine.begin() as connection, Session(connection, join_transaction_mode="rollback_only") as session:
            yield session
            session.commit()


class AsyncSQLAlchemy(_Engine):
    def __init__(self, engine: "AsyncEngine") -> None:
        self._async_engine = engine.execution_options(isolation_level="READ COMMITTED")
        self._engine = engine.sync_engine

    async def aquery(self, tx: "AsyncSession", sql: str, params: Params) -> list[str]:
        return list(await tx.scalars(_statement(sql, params)))

    @asynccontextmanager
    async def atransaction(self) -> "AsyncIterator[AsyncSession]":
        from sqlalchemy.ext.asyncio import AsyncSession  # needs greenlet, which synchronous applications may lack

        async with (
            self._async_engine.begin() as connection,
            AsyncSession(connection, join_transaction_mode="rollback_only", expire_on_commit=False) as session,
        ):
            yield session
            await session.commit()
