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
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final, Protocol

from coord_client._runtime.platform import lock_file, sync_file
from coord_protocol.errors import StaleToken

__all__ = ["FENCES_TABLE", "FileFence", "admit_in_sql", "token_of"]

HEADER: Final = "Fencing-Token"
FENCES_TABLE: Final = "CREATE TABLE IF NOT EXISTS fences (resource VARCHAR(255) PRIMARY KEY, token BIGINT NOT NULL)"
"""Statement that creates the table for `admit_in_sql`. Run it once in each database."""

_TOKEN_BYTES: Final = 20  # maximum number of digits of a token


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


class Cursor(Protocol):
    """Cursor of any database module that follows PEP 249."""

    @property
    def rowcount(self) -> int: ...

    def execute(self, operation: str, parameters: Any, /) -> object: ...


def admit_in_sql(cursor: Cursor, resource: str, token: int, *, placeholder: str = "?") -> None:
    """Raise `StaleToken` if `resource` has seen a newer token than `token`. `cursor` is a cursor of PEP 249.

    Call this function first in the transaction that writes, and roll back if it raises. The row stays locked until the
    commit: a newer holder waits for the commit, and an older holder is refused after it. Requires `FENCES_TABLE` and a
    database with `ON CONFLICT` (SQLite 3.24, PostgreSQL 9.5). `placeholder`: "%s" for psycopg.
    """
    result = cursor.execute(
        f"INSERT INTO fences (resource, token) VALUES ({placeholder}, {placeholder}) ON CONFLICT (resource)"
        " DO UPDATE SET token = excluded.token WHERE fences.token <= excluded.token",
        (resource, token),
    )
    if inspect.isawaitable(result):  # the statement has not run, and `rowcount` belongs to an earlier statement
        raise TypeError("admit_in_sql needs a cursor that blocks; with an async driver, call it in a worker thread")
    if cursor.rowcount != 1:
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
