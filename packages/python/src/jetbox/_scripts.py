"""Sends several statements in one round trip on a psycopg 3 connection.

A cursor cannot do that for the start of a transaction, because psycopg first sends a BEGIN of its own and waits for it.
"""

from typing import Any

from psycopg import generators
from psycopg.abc import PQGen
from psycopg.errors import error_from_result
from psycopg.pq import ExecStatus
from psycopg.sql import Literal

from ._database import Params


def script(connection: Any, sql: str, params: Params) -> PQGen[list[str]]:
    """Run sql, and return the last statement's only column. Pass this to connection.wait while holding its lock."""
    connection.pgconn.send_query(sql.encode() % tuple(Literal(param).as_bytes(connection) for param in params))
    result = (yield from generators.execute(connection.pgconn))[-1]  # Postgres skips the statements after an error
    encoding = connection.info.encoding
    if result.status != ExecStatus.TUPLES_OK:
        raise error_from_result(result, encoding=encoding)
    return [bytes(result.get_value(row, 0) or b"").decode(encoding) for row in range(result.ntuples)]
