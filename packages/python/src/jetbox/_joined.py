"""Confines a SQLAlchemy session to a transaction that jetbox owns."""

from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from ._database import ABORTED, TAKEN_OVER, sqlstate
from ._outcomes import JetboxError, Permanent
from ._statement_guard import StatementGuard, refuse

_KEY = "jetbox.joined"  # in session.info
_NO_SAVEPOINT = ("3B001", "25P01")  # the session's savepoint has ended together with the transaction
_SESSION_METHODS = (
    "commit",
    "connection",
    "delete",
    "execute",
    "flush",
    "get",
    "merge",
    "refresh",
    "rollback",
    "scalar",
)


class Joined:
    """Makes a synchronous session use only connection, until end makes it unusable."""

    def __init__(self, session: Any, connection: Connection, guard: StatementGuard) -> None:
        self.connection, self._session, self._guard = connection, session, guard
        self.has_committed = self._ended = self._released = False
        self._transaction = connection.get_transaction()
        self._choose_bind, self._close = session.get_bind, session.close
        session.get_bind, session.info[_KEY] = self._get_bind, self
        session.close = session.expunge_all  # leaving `with session:` must not discard the work of a job that succeeds

    @staticmethod
    def of(tx: Any) -> "Joined | None":
        joined: Joined | None = tx.info.get(_KEY)
        return joined

    def _get_bind(self, *args: Any, **kwargs: Any) -> Any:
        """Keep binds or a subclass from choosing a second connection."""
        bind = self._choose_bind(*args, **kwargs)
        if bind.engine.pool is not self.connection.engine.pool:
            return bind
        theirs, ours = (b.get_execution_options().get("schema_translate_map") for b in (bind, self.connection))
        if theirs and theirs != ours:
            raise JetboxError("a job has only one connection: set schema_translate_map on the statement, not on a bind")
        return self.connection

    def share(self) -> None:
        """Serialize the session's methods, because it is shared by tasks that each expect their own session."""
        for name in _SESSION_METHODS:
            setattr(self._session, name, self._guard.serialized(getattr(self._session, name)))

    def release(self) -> None:
        """Flush the session, and release its savepoint. A second call does nothing unless there is new work."""
        session = self._session
        if self._released and not (session.in_transaction() or session.new or session.dirty or session.deleted):
            return  # another commit would only run the application's listeners again
        self._released = True
        try:
            session.commit()
        except DBAPIError as error:
            if sqlstate(error) in _NO_SAVEPOINT:
                raise Permanent(TAKEN_OVER) from None
            if sqlstate(error) == "25P02":
                session.rollback()  # otherwise SQLAlchemy rejects even a rollback to an outer savepoint
                raise JetboxError(ABORTED) from None
            raise

    def is_taken_over(self) -> bool:
        """Report whether the application has called commit or rollback on the connection while it was open."""
        connection = self.connection
        return connection.get_transaction() is not self._transaction and not (
            connection.invalidated or connection.closed
        )

    def end(self, *, failed: bool) -> None:
        """Keep or discard the session's work. From then on, only jetbox can use the connection."""
        if self._ended:
            return
        self._ended = True
        try:
            if failed:
                self._discard()
            else:
                self._keep()
        finally:
            self._session.get_bind = self._session.begin = refuse
            self._session.autobegin = False
            self._guard.revoke()

    def _keep(self) -> None:
        try:
            with self._guard.lock:  # no other thread or task may open a savepoint in between
                self.release()
                self._close()
                self._guard.revoke()
        except BaseException:
            self._discard()
            raise

    def _discard(self) -> None:
        self._session.get_bind = refuse
        try:
            self._close()
        except Exception as error:  # for example, another task is using the session; the first error says why
            self.connection.invalidate()
            if sqlstate(error) in _NO_SAVEPOINT:
                raise Permanent(TAKEN_OVER) from error
