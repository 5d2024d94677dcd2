"""An SQLite database that every process has in its memory. Writes go through coord, and reads are local.

    python examples/replicated_sqlite.py "CREATE TABLE IF NOT EXISTS shopping (id INTEGER PRIMARY KEY, item TEXT)"
    python examples/replicated_sqlite.py "INSERT INTO shopping (item) VALUES (?)" milk
    python examples/replicated_sqlite.py "SELECT item FROM shopping"

Every process runs every statement that writes, so a statement must have the same effect everywhere. Pass times and
random numbers as parameters, instead of calling `datetime('now')` or `random()`. Give each table an `INTEGER PRIMARY
KEY`: a snapshot does not keep hidden row ids. Store text with NUL characters as a blob, because a dump cuts such text.

This program uses the client for threads, and its own codec for snapshots.
"""

import argparse
import sqlite3
import weakref
from dataclasses import dataclass, field
from typing import Any

from coord_client.sync import connect
from coord_client.sync.recipes import Codec


@dataclass
class Statement:
    sql: str
    parameters: list[str | int | float | None] = field(default_factory=list)


@dataclass
class Transaction:
    """Statements that are all applied, or none of them."""

    statements: list[Statement]


def authorize(action: int, _: str | None, name: str | None, *__: str | None) -> int:
    """Refuse random numbers, the machine's files, and tables that a dump cannot restore."""
    is_random = action == sqlite3.SQLITE_FUNCTION and name in ("random", "randomblob")
    is_unsupported = action in (sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_CREATE_VTABLE, sqlite3.SQLITE_CREATE_TEMP_TABLE)
    return sqlite3.SQLITE_DENY if is_random or is_unsupported else sqlite3.SQLITE_OK


class Database:
    """The replicated state. Only the client's own thread uses it: in `apply`, in `query` and in the codec."""

    def __init__(self, dump: bytes = b"") -> None:
        self._connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        weakref.finalize(self, self._connection.close)  # the replica drops its state when it loads a snapshot
        self._connection.executescript(dump.decode())
        self._connection.set_authorizer(authorize)

    def apply(self, transaction: Transaction) -> int:
        """Run a transaction, and return the number of changed rows. An error rolls the transaction back."""
        before = self._connection.total_changes
        with self._connection:
            self._connection.execute("BEGIN")
            for statement in transaction.statements:
                self._connection.execute(statement.sql, statement.parameters)
        return self._connection.total_changes - before

    def select(self, statement: Statement) -> list[Any]:
        """Return the rows of a query. SQLite refuses a write here, which only this process would have."""
        self._connection.execute("PRAGMA query_only = ON")
        try:
            return self._connection.execute(statement.sql, statement.parameters).fetchall()
        finally:
            self._connection.execute("PRAGMA query_only = OFF")

    def dump(self) -> bytes:
        """Return the database as SQL. Unlike the bytes of its pages, this text is the same in every process."""
        return "\n".join(self._connection.iterdump()).encode()


def main(servers: str, statement: Statement) -> None:
    with (
        connect(servers) as client,
        client.replicated("/database", Database, snapshots=Codec(Database.dump, Database)) as database,
    ):
        try:
            if statement.sql.lstrip().upper().startswith("SELECT"):
                database.sync()  # without this call, the query may miss the newest writes of other processes
                print(*database.query(lambda state: state.select(statement)), sep="\n")
            else:
                rows = database.submit(Transaction([statement]))
                print(rows, "row changed" if rows == 1 else "rows changed")
        except sqlite3.Error as error:
            raise SystemExit(f"SQLite has refused the statement: {error}") from None


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("sql")
    parser.add_argument("parameters", nargs="*", help="values for the question marks")
    parser.add_argument("--servers", default="127.0.0.1:2181", help="host:port,host:port")
    given = parser.parse_args()
    main(given.servers, Statement(given.sql, given.parameters))
