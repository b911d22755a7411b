"""Sends several statements in one round trip on a psycopg 3 connection.

A cursor cannot do that for the start of a transaction, because psycopg first sends a BEGIN of its own and waits for it.
"""

from typing import Any

from psycopg import generators
from psycopg.abc import PQGen
from psycopg.errors import error_from_result
from psycopg.pq import Escaping, ExecStatus

from ._database import CommitFailed, Params


def script(connection: Any, sql: str, params: Params, *, commit: bool = False) -> PQGen[list[str]]:
    """Run sql, whose only query is its last statement, and return that query's only column.

    Pass this to connection.wait while holding its lock. If commit is True, COMMIT follows in the same round trip.
    """
    pgconn, encoding = connection.pgconn, connection.info.encoding
    quote, sent_as = Escaping(pgconn).escape_literal, "utf-8" if encoding == "ascii" else encoding  # as in psycopg
    text = sql.encode() % tuple(b"NULL" if param is None else quote(param.encode(sent_as)) for param in params)
    pgconn.send_query(text + b"; COMMIT" if commit else text)
    results = yield from generators.execute(pgconn)  # Postgres skips the statements after an error
    result = results.pop()
    if commit and results and results[-1].status == ExecStatus.TUPLES_OK:
        if result.status != ExecStatus.COMMAND_OK:
            raise CommitFailed(error_from_result(result, encoding=encoding))
        result = results.pop()
    if result.status != ExecStatus.TUPLES_OK:
        raise error_from_result(result, encoding=encoding)
    return [bytes(result.get_value(row, 0) or b"").decode(encoding) for row in range(result.ntuples)]
