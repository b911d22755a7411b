"""Creates each adapter by its name."""

import asyncio
import json
import logging
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from typing import Any

from jetbox._coroutines import enter

URL = os.environ["DATABASE_URL"]
OPTIONS: dict[str, Any] = {
    "config": json.loads(os.environ.get("CONFIG", "{}")),
    "url": os.environ.get("DIRECT_URL"),
    **json.loads(os.environ.get("OPTIONS", "{}")),
}


class Custom:
    """An adapter as an application writes it, with only the methods of the protocol."""

    def __init__(self, connect: Callable[[], Any]) -> None:
        self._connect = connect

    def url(self) -> str:
        return URL

    def pool_size(self) -> int:
        return 10

    def query(self, tx: Any, sql: str, params: Sequence[str | None]) -> list[str]:
        return [row[0] for row in tx.execute(sql, params)]

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        with self._connect() as connection, connection.transaction():
            connection.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            yield connection


def engine_url(driver: str = "psycopg") -> str:
    url = URL.replace("postgres:", f"postgresql+{driver}:", 1)
    return url.replace("sslmode=", "ssl=") if driver == "asyncpg" else url


def create(name: str, size: int = 10) -> Any:
    if name == "custom":
        import psycopg

        return Custom(lambda: psycopg.connect(URL))
    if name.endswith("psycopg"):
        from psycopg_pool import AsyncConnectionPool, ConnectionPool

        from jetbox.psycopg import AsyncPsycopg, Psycopg

        if name == "psycopg":
            return Psycopg(ConnectionPool(URL, min_size=1, max_size=size, open=False))
        return AsyncPsycopg(AsyncConnectionPool(URL, min_size=1, max_size=size, open=False))

    from sqlalchemy import create_engine
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    from jetbox.sqlalchemy import AsyncSQLAlchemy, SQLAlchemy

    pool = {"pool_size": size, "max_overflow": 0}
    if name == "sqlalchemy":
        return SQLAlchemy(create_engine(engine_url(), **pool))
    if name == "psycopg2":
        return SQLAlchemy(create_engine(engine_url("psycopg2"), **pool))
    if name == "async-sqlalchemy":
        return AsyncSQLAlchemy(create_async_engine(engine_url(), **pool))
    return AsyncSQLAlchemy(async_sessionmaker(create_async_engine(engine_url("asyncpg"), **pool)))


def run(db: Any, main: Callable[[], Awaitable[None]]) -> None:
    """Run main while the adapter's pool is open."""

    async def opened() -> None:
        async with AsyncExitStack() as stack:
            if hasattr(db, "pool"):
                await enter(stack, db.pool)
            await main()

    logging.basicConfig(level=logging.INFO)
    asyncio.run(opened())
