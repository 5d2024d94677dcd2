"""Fencing tokens for resources outside of coord: files, SQL databases, HTTP services.

A lock alone cannot protect a resource outside of the cluster. The lock's holder may be stopped for a minute between its
check and its write (paused machine, long garbage collection, swapped process), continue, and write, although another
client has held the lock for half a minute. Only the resource itself can refuse that write. To do so, the resource needs
a number: each holder has a token (`held.token`), and the tokens of one lock only grow. The resource remembers the
newest token that it saw and refuses writes with an older one. (The Chubby paper, section 2.4, calls such tokens
sequencers.)

    with FileFence("/srv/report.fence").admit(held.token):     # files, and handlers of HTTP requests
        write_report()

    admit_in_sql(cursor, "accounts", held.token)               # the first statement of the transaction
    cursor.execute("UPDATE accounts …")

    token = token_of(request.headers)                          # sent as `Fencing-Token: 4711` by the holder

The check and the write must be one atomic step, because a newer holder could otherwise write between them. That is why
the examples use a `with` block or a transaction. Use one fence per lock: tokens of different locks cannot be compared.
If a cluster is set up again without its data, its tokens start at 1 again, and the fences must be reset. This module
needs no connection to coord.
"""

import inspect
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final, Protocol

from coord_client._runtime.platform import lock_file, sync_file
from coord_protocol.arguments import require_type
from coord_protocol.errors import StaleToken

__all__ = ["FENCES_TABLE", "FileFence", "admit_in_sql", "open_fenced_cursor", "token_of"]

HEADER: Final = "Fencing-Token"
FENCES_TABLE: Final = "CREATE TABLE IF NOT EXISTS fences (resource VARCHAR(255) PRIMARY KEY, token BIGINT NOT NULL)"
"""Statement that creates the table for `admit_in_sql`. Run it once in each database."""

_TOKEN_BYTES: Final = 20  # maximum number of digits of a token
_PQTRANS_INTRANS: Final = 2  # libpq's status of a connection that is idle inside a transaction
_ADMIT: Final = (
    "INSERT INTO fences (resource, token) VALUES (%s, %s) ON CONFLICT (resource)"
    " DO UPDATE SET token = excluded.token WHERE fences.token <= excluded.token"
)


class FileFence:
    """Stores the newest token that a resource has seen in a file, so that the token survives restarts.

    The fence works for all processes and threads of one machine. `path` is created if it does not exist. Do not use the
    fence on network file systems whose flock is local. Windows has no flock.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = os.fspath(path)

    @contextmanager
    def admit(self, token: int) -> Iterator[None]:
        """Run the body, unless a newer token than `token` was admitted before. Only one body runs at a time.

        Raises `StaleToken`. Blocks while another body runs: in async code, use a worker thread.
        """
        file = os.open(self.path, os.O_RDWR | os.O_CREAT, 0o644)
        try:
            if not lock_file(file):
                raise NotImplementedError("this system has no flock for FileFence: use admit_in_sql with SQLite")
            newest = int(os.read(file, _TOKEN_BYTES) or b"0")
            if token < newest:
                raise StaleToken(self.path, token, newest)
            if token > newest:
                # The token is stored before the body runs: if the holder crashes in the body, the previous holder must
                # still be refused. The number is padded, so that one write replaces the whole old number.
                os.lseek(file, 0, os.SEEK_SET)
                os.write(file, b"%0*d" % (_TOKEN_BYTES, token))
                sync_file(file)
            yield
        finally:
            os.close(file)


def admit_in_sql(cursor: Any, resource: str, token: int) -> None:
    """Fence the current transaction: raise `StaleToken` if `resource` has seen a newer token than `token`.

    `cursor` is a sqlite3, psycopg or Django cursor, or a SQLAlchemy `Connection`. The database must be SQLite or
    PostgreSQL, and needs `FENCES_TABLE`.

    Call this function before the transaction's first read. The resource's row stays locked until the commit, so a newer
    holder waits for the commit, and an older holder is refused after it. Raises `RuntimeError` outside a transaction,
    because autocommit would unlock the row at once.
    """
    require_type("token", token, int)

    if hasattr(cursor, "exec_driver_sql"):  # SQLAlchemy
        statement = _admit_statement(uses_qmark=cursor.dialect.paramstyle == "qmark")
        result = cursor.exec_driver_sql(statement, (resource, token))
        _reject_awaitable(result, resource)
        _check_admitted(cursor.connection.driver_connection, result.rowcount, resource, token)
    elif hasattr(cursor, "rowcount") and hasattr(cursor, "connection"):
        statement = _admit_statement(uses_qmark=_is_sqlite_cursor(cursor))
        result = cursor.execute(statement, (resource, token))
        _reject_awaitable(result, resource)
        _check_admitted(cursor.connection, cursor.rowcount, resource, token)
    else:
        raise TypeError(
            f"{resource}: admit_in_sql cannot use {type(cursor).__name__}; pass `connection.cursor()` with sqlite3,"
            " psycopg or Django, or `session.connection()` with SQLAlchemy"
        )


async def open_fenced_cursor(connection: Any, resource: str, token: int) -> Any:
    """Fence the current transaction of `connection`, a psycopg `AsyncConnection`, and return a cursor.

    `resource`, `token` and the errors are the same as for `admit_in_sql`. Run the transaction's statements on the
    returned cursor, so that a forgotten `await` fails instead of skipping the check.
    """
    require_type("token", token, int)
    if not hasattr(connection, "pgconn") or not hasattr(connection, "__aenter__"):
        raise TypeError(
            f"{resource}: open_fenced_cursor needs a psycopg AsyncConnection; use `admit_in_sql` with other libraries"
        )

    cursor = await connection.execute(_ADMIT, (resource, token))
    _check_admitted(connection, cursor.rowcount, resource, token)
    return cursor


def _is_sqlite_cursor(cursor: object) -> bool:
    sqlite3 = sys.modules.get("sqlite3")  # not imported here, because some builds of Python lack it
    return sqlite3 is not None and isinstance(cursor, sqlite3.Cursor)


def _admit_statement(*, uses_qmark: bool) -> str:
    if uses_qmark:
        return _ADMIT.replace("%s", "?")
    return _ADMIT


def _reject_awaitable(result: object, resource: str) -> None:
    """Raise `TypeError` if the driver is async, in which case the statement has not run."""
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise TypeError(
            f"{resource}: admit_in_sql cannot await an async driver; use `open_fenced_cursor` with psycopg,"
            " or `run_sync` with SQLAlchemy"
        )


def _check_admitted(connection: Any, rowcount: int, resource: str, token: int) -> None:
    """Raise unless `_ADMIT` has stored the token, and the driver's `connection` still holds the row lock.

    The transaction cannot be checked earlier, because drivers begin it implicitly with the first statement.
    """
    if hasattr(connection, "in_transaction"):  # sqlite3
        in_transaction = connection.in_transaction is True
    elif hasattr(connection, "info"):  # psycopg
        in_transaction = connection.info.transaction_status == _PQTRANS_INTRANS
    else:
        raise TypeError(f"{resource}: cannot fence a transaction of {type(connection)}; use sqlite3 or psycopg")

    if not in_transaction:
        raise RuntimeError(
            f"{resource}: a fence protects nothing outside a transaction; turn off autocommit, or use"
            " `transaction.atomic()` with Django, `connection.transaction()` with psycopg, or `BEGIN` with sqlite3"
        )
    if rowcount != 1:
        raise StaleToken(resource, token)


class Headers(Protocol):
    """Headers of an HTTP request in any framework, such as `dict` or `http.client.HTTPMessage`."""

    def items(self) -> Iterable[tuple[str, str]]: ...


def token_of(headers: Headers) -> int:
    """Return the token in the `headers` of an HTTP request. Raises `ValueError` if it is missing or invalid.

    Answer that error with status 400, and `StaleToken` with status 409.

    >>> token_of({"fencing-token": "4711"})
    4711
    """
    found = [value for name, value in headers.items() if name.lower() == HEADER.lower()]
    if len(found) != 1 or not (found[0].isascii() and found[0].isdecimal()):
        raise ValueError(f"expected one header {HEADER}: NUMBER, the token of the lock's holder; got {found}")
    return int(found[0])
