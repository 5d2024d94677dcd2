"""Why a lock needs a fencing token: a leader is suspended between its read and its write, while another one takes over.

    python examples/fenced_sqlite.py

Two tellers each pay 10 into an account that holds 100. To do so, a teller becomes the leader, reads the balance, adds
10 and writes the result. The first teller is suspended between its read and its write for longer than its session
timeout, as can happen when a virtual machine migrates or a process swaps. The second teller therefore becomes the
leader and pays in. Then the first teller resumes, and writes a result that is based on the old balance.

Without the fencing token, one payment is lost. With it, SQLite refuses the stale write, and the first teller repeats
its payment after it has become the leader again.
"""

import argparse
import os
import signal
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing
from functools import partial
from pathlib import Path

import anyio

from coord_client import LockLost, StaleToken, connect
from coord_client.fencing import FENCES_TABLE, admit_in_sql

SESSION_TIMEOUT = 4.0


def read_balance(database: str, token: int | None = None) -> int:
    with closing(sqlite3.connect(database)) as connection, connection:
        if token is not None:  # otherwise the previous leader could still write after this read
            admit_in_sql(connection.cursor(), "accounts", token)
        (amount,) = connection.execute("SELECT balance FROM accounts").fetchone()
        return int(amount)


def write_balance(database: str, amount: int, token: int | None) -> None:
    with closing(sqlite3.connect(database)) as connection, connection:  # commits, or rolls back after an error
        cursor = connection.cursor()
        if token is not None:
            admit_in_sql(cursor, "accounts", token)
        cursor.execute("UPDATE accounts SET balance = ?", (amount,))


async def pay_in(
    name: str, servers: str | None, database: str, path: str, *, is_fenced: bool, should_suspend: bool
) -> None:
    """Pay in as one teller. With `should_suspend`, suspend this process between the first read and its write."""
    while True:
        try:
            async with (
                connect(servers, name=name, session_timeout=SESSION_TIMEOUT) as client,
                client.election(path) as leadership,
            ):
                token = leadership.token if is_fenced else None
                amount = read_balance(database, token) + 10
                if should_suspend:
                    should_suspend = False
                    os.kill(os.getpid(), signal.SIGSTOP)
                write_balance(database, amount, token)
                print(f"  {name} wrote {amount}, with token {leadership.token}", flush=True)
                return
        except StaleToken as error:
            print(f"  {name} was refused: {error}", flush=True)
        except LockLost:
            return  # the write succeeded, and the leadership was lost only after it


def create_account(database: str) -> None:
    with closing(sqlite3.connect(database)) as connection, connection:
        connection.execute(FENCES_TABLE)
        connection.execute("CREATE TABLE accounts (balance INTEGER)")
        connection.execute("INSERT INTO accounts VALUES (100)")


def run_tellers(servers: str | None, directory: str, *, is_fenced: bool) -> int:
    """Run each teller in its own process. Return the final balance, which should be 120."""
    database = str(Path(directory) / f"bank-{is_fenced}.db")
    create_account(database)

    path = f"/fenced-account/{os.urandom(8).hex()}"
    command = [sys.executable, __file__, "--database", database, "--path", path]
    if servers is not None:
        command += ["--servers", servers]
    if is_fenced:
        command.append("--fenced")

    first = subprocess.Popen([*command, "--teller", "first"])
    os.waitpid(first.pid, os.WUNTRACED)  # returns when it is the leader, has read the balance, and is suspended
    print("  the first teller is stopped between its read and its write", flush=True)

    subprocess.run([*command, "--teller", "second"], check=True)
    first.send_signal(signal.SIGCONT)
    first.wait()
    return read_balance(database)


def compare(servers: str | None) -> None:
    """Run the tellers without the fencing token, and then with it."""
    with tempfile.TemporaryDirectory() as directory:
        for is_fenced in (False, True):
            print("with the token:" if is_fenced else "without the token:", flush=True)
            balance = run_tellers(servers, directory, is_fenced=is_fenced)
            print(f"  the account holds {balance}, of 120", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--servers", help="host:port,host:port (default: COORD_SERVERS, COORD_PROFILE or localhost)")
    # `run_tellers` starts this program again with the following options.
    parser.add_argument("--teller", choices=["first", "second"], help=argparse.SUPPRESS)
    parser.add_argument("--database", help=argparse.SUPPRESS)
    parser.add_argument("--path", help=argparse.SUPPRESS)
    parser.add_argument("--fenced", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()

    if options.teller is None:
        compare(options.servers)
    else:
        teller = partial(
            pay_in,
            name=options.teller,
            servers=options.servers,
            database=options.database,
            path=options.path,
            is_fenced=options.fenced,
            should_suspend=options.teller == "first",
        )
        anyio.run(teller)


if __name__ == "__main__":
    main()
