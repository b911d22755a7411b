"""The interface between jetbox and a driver or ORM."""

import re
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, closing, contextmanager, nullcontext
from contextvars import Context
from dataclasses import dataclass
from functools import cache
from typing import Any, Protocol, TypeVar

from ._coroutines import Scope
from ._daemon import logger
from ._outcomes import JetboxError

Tx = TypeVar("Tx")
Params = Sequence[str | None]

ENDED = "the transaction has ended: wait for all threads and tasks that use it before you return or raise"
ABORTED = "the handler caught a SQL error, which has aborted its transaction: re-raise it, or use a savepoint"
TAKEN_OVER = "the handler ran COMMIT or ROLLBACK in a transaction that jetbox owns: use a savepoint instead"
UNFINISHED = (
    "a statement is still running, or a savepoint or pipeline is still open: wait for all threads, tasks and "
    "generators that use the transaction"
)
_UNKNOWN = "the connection was lost during COMMIT, so it is unknown whether the transaction has committed"

_CONSTRAINT = re.compile(r' \(constraint "\w+"\).*', re.DOTALL)
_LONG_WAIT = 3  # seconds


class CommitFailed(Exception):
    """Carries the error of a script's COMMIT to the end of its transaction block, which raises that error.

    Without this wrapper, the error of a deferred constraint could be mistaken for an error of jetbox's own statements.
    """

    def __init__(self, error: Exception) -> None:
        self.error = error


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


class Adapter:
    """What jetbox's own adapters can do beyond the two protocols. The defaults apply to any other adapter.

    In a synchronous adapter, the coroutines never suspend.
    """

    def _query_unpooled(self, sql: str, params: Params) -> list[str]:
        """Like query, but on a new connection, which works while the pool is exhausted. It blocks its thread."""
        raise NotImplementedError

    def _has_one_connection(self) -> bool | None:
        """Report whether concurrent transactions would share a connection, or None if that is unknown."""
        return None

    def _has_password_function(self) -> bool:
        """Report whether url may return another password later."""
        return False

    def _pool_limit(self) -> int | None:
        """Return how many connections the pool can open at most, or None if it has no limit."""
        return None

    def _connections_needed(self, jobs: int, transactions: int) -> int:
        """Return the pool size for a worker's concurrent jobs, of which some may be transactional."""
        return transactions + 1  # for a handler that also uses the pool outside its transaction

    def _opened(self) -> Scope:
        """Keep the pool open in a child process, where the application's main function does not run."""
        return nullcontext()

    def _label_sessions(self, label: str) -> None:
        """In a child process: call label_session for each connection before a job uses it."""

    def _scripted_transaction(self) -> Scope | None:
        """Like transaction, but the caller must send BEGIN with _script. Return None if _script is unavailable."""
        return None

    async def _script(self, tx: Any, sql: str, params: Params) -> list[str]:
        """Like query, but sql may contain several statements, and params are inlined as literals."""
        raise NotImplementedError

    async def _last_script(self, tx: Any, sql: str, params: Params) -> list[str]:
        """Like _script, for the transaction's last statements. The adapter may send COMMIT together with them."""
        return await self._script(tx, sql, params)

    def _inlines_parameters(self) -> bool:
        """Report whether the driver inlines the parameters of every statement into the SQL text."""
        return False

    def _underlying(self, tx: Any) -> Any:
        """Return the handle for jetbox's own statements in a job's transaction."""
        return tx

    async def _flush(self, tx: Any) -> None:
        """Write the changes that a handler has left pending."""

    def _note_caller(self) -> None:
        """Capture the context that jobs need from the caller, which is starting a worker or running jobs in a test."""

    def _test_context(self, tx: Any) -> Context:
        """Return the context for a job that a test runs with its transaction tx."""
        return Context()

    def _job_scope(self, in_test: bool) -> Scope:
        """Wrap each attempt of a job, including its transaction."""
        return nullcontext()

    def _lent(self, tx: Any) -> Scope:
        """Make tx the library's ambient transaction while a job's code runs. Afterwards, that code cannot use tx."""
        return nullcontext()

    def _on_commit(self, tx: Any, callback: Callable[[], None]) -> None:
        """If the library runs the application's hooks after COMMIT, call callback before them."""

    def _check_setup(self) -> None:
        """Refuse code that would run outside a job's transaction, when a worker with such jobs starts."""

    def _discarder(self, tx: Any) -> Callable[[], Awaitable[None]] | None:
        """Return a function that takes the connection from a hung handler, so that the pool can replace it."""
        return None

    def _nested(self, tx: Any) -> Scope:
        """For tests: like transaction, but as a savepoint in tx."""
        return nullcontext(tx)


def label_session(connection: Any, label: str) -> None:
    """Append label to the application_name of a DB-API connection. Unlike a backend's PID, that works with a pooler."""
    name = f"ltrim(left(current_setting('application_name'), {62 - len(label)}) || ' {label}')"
    with closing(connection.cursor()) as cursor:
        cursor.execute(f"SELECT set_config('application_name', {name}, false)")
    connection.commit()


def has_label(connection: Any, label: str) -> bool:
    """Report whether a connection of psycopg 2 or 3 has label, without a round trip."""
    return label in (connection.info.parameter_status("application_name") or "")


@contextmanager
def warning_about_long_wait() -> Iterator[None]:
    """Log a warning if the enclosed code waits too long for a connection from an exhausted pool."""
    timer = threading.Timer(_LONG_WAIT, _warn_about_wait)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


@cache  # once is enough
def _warn_about_wait() -> None:
    logger.warning(
        "a call such as enqueue has been waiting for %s seconds, and the pool has no free connection: "
        "if the caller already has a transaction, enqueue in that transaction, and otherwise enlarge the pool",
        _LONG_WAIT,
    )


def adapter(db: object) -> Adapter:
    return db if isinstance(db, Adapter) else Adapter()


def transaction(db: Any) -> Scope:
    scope: Scope = db.atransaction() if is_asynchronous(db) else db.transaction()
    return scope


def is_asynchronous(db: object) -> bool:
    return hasattr(db, "atransaction")


def sqlstate(error: BaseException | None) -> str | None:
    """Return the SQLSTATE of an error from Postgres, which an ORM may have wrapped."""
    if error is None:
        return None
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or sqlstate(error.__cause__)


@dataclass(frozen=True)
class SQL:
    """Runs statements in one transaction. Unless it is asynchronous, awaiting it never suspends."""

    db: Any
    tx: Any
    asynchronous: bool
    script: Callable[[Any, str, Params], Awaitable[list[str]]] | None = None  # such as Adapter._script

    async def __call__(self, sql: str, *params: str | None, role: str | None = "jetbox_producer") -> list[str]:
        """Run a statement that needs the privileges of role."""
        if self.asynchronous and not hasattr(self.db, "aquery"):
            raise JetboxError("the database adapter is synchronous: call methods such as enqueue, not aenqueue")
        if not self.asynchronous and not hasattr(self.db, "query"):
            raise JetboxError("the database adapter is asynchronous: await methods such as aenqueue, not enqueue")
        try:
            if self.script:
                return await self.script(self.tx, sql, params)
            if self.asynchronous:
                return list(await self.db.aquery(self.tx, sql, list(params)))
            return list(self.db.query(self.tx, sql, list(params)))
        except Exception as error:
            if sqlstate(error) == "42501" and role:
                raise JetboxError(
                    f"the database user lacks the role {role}: have an administrator run GRANT {role} TO that user"
                ) from error
            if sqlstate(error) in ("3F000", "42883"):
                raise JetboxError(
                    "the jetbox schema is missing from this database, or is out of date: run `jetbox migrate up` with "
                    "DATABASE_URL set, or in Django, add jetbox.django to INSTALLED_APPS and run "
                    "`python manage.py migrate`"
                ) from error
            if sqlstate(error) == "23514":
                _omit_constraint(error)
            raise


def mark_outcome_unknown(error: Exception) -> None:
    """Explain the error of a COMMIT that got no response. The error keeps its class, so callers can still catch it."""
    message = f"{_UNKNOWN}: find out before you repeat it ({error.args[-1] if error.args else type(error).__name__})"
    error.args = (message,)
    if isinstance(error, OSError):
        error.strerror = message


def _omit_constraint(error: BaseException | None) -> None:
    """Reduce the message to jetbox's explanation. The error keeps its class, which the application may catch."""
    while error:
        error.args = tuple(_CONSTRAINT.sub("", part) if isinstance(part, str) else part for part in error.args)
        if hasattr(error, "hide_parameters"):  # SQLAlchemy would quote the payload
            error.hide_parameters = True
        error = error.__cause__
