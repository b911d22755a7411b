"""The interface between jetbox and a driver or ORM."""

from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from typing import Protocol, TypeVar

from ._outcomes import JetboxError

Tx = TypeVar("Tx")
Params = Sequence[str | None]


class Database(Protocol[Tx]):
    """An adapter for a synchronous driver."""

    def url(self) -> str:
        """Return the URL or libpq connection string for the daemon."""

    def pool_size(self) -> int:
        """Return the number of connections that the application can use at once."""

    def query(self, tx: Tx, sql: str, params: Params) -> list[str]:
        """Run a statement with %s placeholders, and return its only column, which has the type text."""

    def transaction(self) -> AbstractContextManager[Tx]:
        """Open a READ COMMITTED transaction, which is committed unless the block raises."""


class AsyncDatabase(Protocol[Tx]):
    """Like Database, for an asynchronous driver."""

    def url(self) -> str: ...
    def pool_size(self) -> int: ...
    async def aquery(self, tx: Tx, sql: str, params: Params) -> list[str]: ...
    def atransaction(self) -> AbstractAsyncContextManager[Tx]: ...


def sqlstate(error: BaseException | None) -> str | None:
    """Return the SQLSTATE of an error from Postgres, which an ORM may have wrapped."""
    if error is None:
        return None
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or sqlstate(error.__cause__)


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if sqlstate(error) not in ("3F000", "42883"):
            raise
        raise JetboxError(
            "the jetbox schema is missing from this database, or is out of date: run `jetbox migrate up` with "
            "DATABASE_URL set, or in Django, add jetbox.django to INSTALLED_APPS and run `python manage.py migrate`"
        ) from error


def query(db: Database[Tx] | AsyncDatabase[Tx], tx: Tx, sql: str, params: Params = ()) -> list[str]:
    if not hasattr(db, "query"):
        raise JetboxError("the database adapter is asynchronous: await aenqueue, aenqueued or arun_enqueued instead")
    with _explained():
        rows: list[str] = db.query(tx, sql, params)
        return rows


async def aquery(db: Database[Tx] | AsyncDatabase[Tx], tx: Tx, sql: str, params: Params = ()) -> list[str]:
    if not hasattr(db, "aquery"):
        raise JetboxError("the database adapter is synchronous: call enqueue, enqueued or run_enqueued instead")
    with _explained():
        rows: list[str] = await db.aquery(tx, sql, params)
        return rows
