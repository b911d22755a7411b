"""Finds out how a psycopg pool connects if its connection_class overrides connect, as it may to add a token."""

from functools import cache
from typing import Any, get_origin

from psycopg import AsyncConnection, Connection

from ._callbacks import on_application_loop

Arguments = tuple[str, dict[str, Any]]


class _Captured(BaseException):
    """Carries the arguments past the class's own error handling. It has no message, as they include a password."""

    arguments: Arguments


def overrides_connect(kind: Any) -> bool:
    return any("connect" in vars(base) and base.__module__ != "psycopg" for base in (get_origin(kind) or kind).__mro__)


@cache
def _capturing(kind: Any) -> Any:
    """Return a subclass of kind in which super().connect raises _Captured instead of connecting."""

    def connect(cls: Any, /, conninfo: str = "", **kwargs: Any) -> None:
        captured = _Captured()
        captured.arguments = conninfo, kwargs
        raise captured

    base = AsyncConnection if issubclass(kind, AsyncConnection) else Connection
    return type(kind.__name__, (kind, type("Capture", (base,), {"connect": classmethod(connect)})), {})


def connect_arguments(kind: Any, conninfo: str, kwargs: dict[str, Any]) -> Arguments:
    """Return the arguments that kind.connect passes to psycopg.

    If it does not call super().connect, only its user and password are known, from the connection that it opens.
    """
    capturing = _capturing(get_origin(kind) or kind)

    def login(connection: Any) -> Arguments:
        return conninfo, kwargs | {"user": connection.info.user, "password": connection.info.password}

    async def connect() -> Arguments:
        try:
            async with await capturing.connect(conninfo, **kwargs) as connection:
                return login(connection)
        except _Captured as captured:
            return captured.arguments

    if issubclass(capturing, AsyncConnection):
        return on_application_loop(connect())
    try:
        with capturing.connect(conninfo, **kwargs) as connection:
            return login(connection)
    except _Captured as captured:
        return captured.arguments
