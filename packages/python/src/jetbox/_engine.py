"""Finds out how a SQLAlchemy engine connects."""

from contextlib import closing
from contextvars import ContextVar
from typing import Any

from sqlalchemy import Engine, event

from ._connection import CannotPass, from_asyncpg, tls_of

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


def connect_parameters(engine: Engine) -> dict[str, Any]:
    """Return the arguments with which engine would now connect, under libpq's names."""
    listeners: Any = engine.dialect.dispatch
    # event.contains is unreliable here: it is keyed by id(engine), and a new engine can reuse the ID of a freed engine.
    if _capture not in listeners.do_connect:
        event.listen(engine, "do_connect", _capture)
    token, pool = _capturing.set(True), engine.pool.recreate()
    try:
        with closing(pool.connect()) as connection:
            tls = _tls_of_connection(connection.driver_connection)
    except _Captured as captured:
        params = captured.cparams | {"dsn": next(filter(None, captured.cargs), captured.cparams.get("dsn"))}
        return from_asyncpg(params) if engine.driver == "asyncpg" else params
    except Exception as error:
        raise CannotPass("creator or do_connect", "verify-full") from error
    finally:
        _capturing.reset(token)
        pool.dispose()
    raise CannotPass("creator or do_connect", tls)
