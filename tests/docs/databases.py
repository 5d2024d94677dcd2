"""Databases with one account, which run a callback before each statement of the connections under test."""

import select
import socket
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingUnixStreamServer
from typing import Any, Final

from coord_client.fencing import FENCES_TABLE
from tests.waiting import POLL_PAUSE, WAIT_TIMEOUT

SOCKET_NAME: Final = ".s.PGSQL.5432"
STATEMENT_MESSAGES: Final = (b"Q", b"P", b"B")  # Query, Parse and Bind in PostgreSQL's protocol


@dataclass
class Database:
    """A SQLite or PostgreSQL database."""

    driver: str
    """Name of the driver's module: "sqlite3" or "psycopg"."""

    address: str
    """File or socket directory for the connections under test."""

    direct: Any
    """Connection that bypasses `before_statement`, and fails instead of waiting for another transaction."""

    before_statement: Callable[[], None] = lambda: None
    """Callback during which the connection under test is frozen."""

    @property
    def dsn(self) -> str:
        return f"host={self.address} user=postgres"

    def connect(self) -> Any:
        """Open a connection under test, with the driver's defaults."""
        if self.driver == "psycopg":
            import psycopg

            return psycopg.connect(self.dsn)
        connection = sqlite3.connect(self.address)
        self.trace(connection)
        return connection

    def trace(self, connection: sqlite3.Connection) -> None:
        connection.set_trace_callback(lambda _: self.before_statement())

    def reset(self) -> None:
        """Forget all tokens, and set the balance to 0."""
        self.direct.execute(FENCES_TABLE)
        self.direct.execute("CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
        self.direct.execute("DELETE FROM fences")
        self.direct.execute("DELETE FROM accounts")
        self.direct.execute("INSERT INTO accounts VALUES (1, 0)")
        self.direct.commit()

    def balance(self) -> int:
        [(balance,)] = self.direct.execute("SELECT balance FROM accounts")
        return int(balance)


@contextmanager
def open_sqlite(directory: Path) -> Iterator[Database]:
    path = str(directory / "bank.db")
    with closing(sqlite3.connect(path, timeout=0)) as direct:
        yield Database("sqlite3", path, direct)


@contextmanager
def open_postgresql(host: str, directory: Path) -> Iterator[Database]:
    """Put a proxy in `directory` in front of the server at `host`. It also sees the statements that libraries add."""
    import psycopg

    class Relay(BaseRequestHandler):
        def handle(self) -> None:
            with socket.socket(socket.AF_UNIX) as server:
                server.connect(f"{host}/{SOCKET_NAME}")
                _relay(self.request, server, database)

    with (
        psycopg.connect(host=host, user="postgres", autocommit=True, options="-c lock_timeout=50") as direct,
        ThreadingUnixStreamServer(str(directory / SOCKET_NAME), Relay) as proxy,
    ):
        database = Database("psycopg", str(directory), direct)
        threading.Thread(target=proxy.serve_forever, args=[POLL_PAUSE]).start()
        try:
            yield database
        finally:
            proxy.shutdown()


def _relay(client: socket.socket, server: socket.socket, database: Database) -> None:
    while readable := select.select([client, server], [], [], WAIT_TIMEOUT)[0]:
        source = readable[0]
        data = source.recv(65536)
        if not data:
            return
        if source is server:
            client.sendall(data)
            continue
        if data.startswith(STATEMENT_MESSAGES):
            database.before_statement()
        server.sendall(data)
