"""Adapters for psycopg 3. Transactional jobs receive a connection that is in a transaction."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from psycopg import AsyncConnection, Connection
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import tuple_row

from ._daemon import connection_string
from ._database import Params

if TYPE_CHECKING:
    from psycopg_pool import AsyncConnectionPool, ConnectionPool

_READ_COMMITTED = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"


class _Pooled:
    pool: Any

    def url(self) -> str:
        return connection_string(conninfo_to_dict(self.pool.conninfo) | (self.pool.kwargs or {}))

    def pool_size(self) -> int:
        return int(self.pool.max_size)


class Psycopg(_Pooled):
    def __init__(self, pool: "ConnectionPool[Any]") -> None:
        self.pool = pool

    def query(self, tx: Connection[Any], sql: str, params: Params) -> list[str]:
        with tx.cursor(row_factory=tuple_row) as cursor:
            return [row[0] for row in cursor.execute(sql.encode(), params)]

    @contextmanager
    def transaction(self) -> Iterator[Connection[Any]]:
        with self.pool.connection() as connection, connection.transaction():
            connection.execute(_READ_COMMITTED)
            yield connection


class AsyncPsycopg(_Pooled):
    def __init__(self, pool: "AsyncConnectionPool[Any]") -> None:
        self.pool = pool

    async def aquery(self, tx: AsyncConnection[Any], sql: str, params: Params) -> list[str]:
        async with tx.cursor(row_factory=tuple_row) as cursor:
            return [row[0] async for row in await cursor.execute(sql.encode(), params)]

    @asynccontextmanager
    async def atransaction(self) -> AsyncIterator[AsyncConnection[Any]]:
        async with self.pool.connection() as connection, connection.transaction():
            await connection.execute(_READ_COMMITTED)
            yield connection
