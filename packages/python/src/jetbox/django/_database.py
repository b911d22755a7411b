"""The adapter for Django's connections, which belong to the current thread. Its transactions are therefore None."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import close_old_connections, connections, transaction

from .._daemon import connection_string
from .._database import Params
from .._outcomes import JetboxError


class DjangoDatabase:
    def __init__(self, alias: str) -> None:
        self.alias = alias

    def url(self) -> str:
        connection = connections[self.alias]
        if connection.vendor != "postgresql":
            raise JetboxError(f"jetbox needs PostgreSQL: change the ENGINE of DATABASES[{self.alias!r}]")
        return connection_string(connection.get_connection_params())

    def pool_size(self) -> int:
        pool = getattr(connections[self.alias], "pool", None)
        return int(pool.max_size) if pool else 10

    def query(self, tx: None, sql: str, params: Params) -> list[str]:
        with connections[self.alias].cursor() as cursor:
            cursor.execute(sql, params)
            return [row[0] for row in cursor.fetchall()]

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with fresh_connections(), transaction.atomic(self.alias):
            with connections[self.alias].cursor() as cursor:
                cursor.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            yield


@contextmanager
def fresh_connections() -> Iterator[None]:
    """Treat connections as Django does around a request, which applies CONN_MAX_AGE and drops broken ones."""
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()
