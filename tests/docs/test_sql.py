"""The examples of the SQL guide lose no deposit on real databases, and mistakes in them raise errors."""

import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from coord_client import StaleToken
from coord_client.fencing import FENCES_TABLE, admit_in_sql
from coord_client.sync import connect
from tests.docs.databases import Database, open_postgresql, open_sqlite
from tests.docs.reader import SQL_GUIDE, examples_in
from tests.docs.sql_libraries import LIBRARIES, example_after, load_deposit
from tests.postgresql import running_postgresql
from tests.requirements import POSTGRESQL
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("postgresql", "ci group")]

OLD_TOKEN = 2**40  # real tokens need more than 32 bits
NEW_TOKEN = OLD_TOKEN + 1

for_each_library = pytest.mark.parametrize(
    ("library", "database"),
    [
        ("sqlite3", "SQLite"),
        ("psycopg", "PostgreSQL"),
        ("async psycopg", "PostgreSQL"),
        ("SQLAlchemy", "SQLite"),
        ("SQLAlchemy", "PostgreSQL"),
        ("async SQLAlchemy", "PostgreSQL"),
        ("Django", "SQLite"),
        ("Django", "PostgreSQL"),
    ],
    indirect=["database"],
)


@pytest.fixture(scope="module")
def host() -> Iterator[str]:
    with running_postgresql() as host:
        yield host


@pytest.fixture
def database(request: pytest.FixtureRequest, host: str, socket_directory: Path) -> Iterator[Database]:
    """A database with a balance of 0. It is PostgreSQL unless the test asks for SQLite."""
    if getattr(request, "param", None) == "SQLite":
        opening = open_sqlite(socket_directory)
    else:
        opening = open_postgresql(host, socket_directory)
    with opening as database:
        database.reset()
        yield database


def deposit_as_rival(database: Database, token: int) -> str:
    """Try to deposit 100, and return the outcome."""
    deposit = load_deposit(example_after(database.driver))
    try:
        deposit(database.direct, 100, token)
    except StaleToken:
        return "refused"
    except database.direct.OperationalError:
        return "blocked"
    return "committed"


def race(library: str, database: Database, token: int, rival_token: int, freeze_at: int) -> tuple[str, str, int]:
    """Deposit 1, and let a rival run before statement number `freeze_at`. Return both outcomes and the balance."""
    run, source = LIBRARIES[library]
    statements = 0
    rival = "not run"

    def before_statement() -> None:
        nonlocal statements, rival
        statements += 1
        if statements == freeze_at:
            rival = deposit_as_rival(database, rival_token)

    database.reset()
    database.before_statement = before_statement
    try:
        run(source, database, 1, token)
    except StaleToken:
        return "refused", rival, database.balance()
    return "committed", rival, database.balance()


def race_at_each_statement(library: str, database: Database, token: int, rival_token: int) -> set[tuple[str, str, int]]:
    results: set[tuple[str, str, int]] = set()
    for freeze_at in range(1, 50):
        holder, rival, balance = race(library, database, token, rival_token, freeze_at)
        if rival == "not run":
            return results
        results.add((holder, rival, balance))
    pytest.fail("the example runs too many statements")


@for_each_library
def test_frozen_old_holder_is_refused_or_blocks_its_successor(library: str, database: Database) -> None:
    results = race_at_each_statement(library, database, OLD_TOKEN, NEW_TOKEN)

    assert results == {("refused", "committed", 100), ("committed", "blocked", 1)}
    assert deposit_as_rival(database, NEW_TOKEN) == "committed"


@for_each_library
def test_frozen_new_holder_sees_or_blocks_a_late_deposit(library: str, database: Database) -> None:
    """An example that reads before its fence would overwrite the old holder's deposit."""
    results = race_at_each_statement(library, database, NEW_TOKEN, OLD_TOKEN)

    assert results == {("committed", "committed", 101), ("committed", "blocked", 1)}
    assert deposit_as_rival(database, OLD_TOKEN) == "refused"


AUTOCOMMIT_EDITS = {
    "sqlite3": ("with connection:", "with connection:\n        connection.isolation_level = None"),
    "psycopg": ("connection.transaction()", "nullcontext()"),
    "SQLAlchemy": ("connection()", "connection(execution_options={'isolation_level': 'AUTOCOMMIT'})"),
    "Django": ("transaction.atomic()", "nullcontext()"),
}


@for_each_library
def test_autocommit_is_rejected(library: str, database: Database) -> None:
    run, source = LIBRARIES[library]
    correct, mistake = AUTOCOMMIT_EDITS[library.removeprefix("async ")]

    with pytest.raises(RuntimeError, match="accounts"):
        run(source.replace(correct, mistake), database, 1, NEW_TOKEN)

    assert database.balance() == 0


@pytest.mark.parametrize(
    ("library", "correct", "mistake"),
    [
        ("psycopg", "admit_in_sql(cursor", "admit_in_sql(connection"),
        ("SQLAlchemy", "session.connection()", "session"),
        ("async SQLAlchemy", "session.connection()", "session.connection().connection.cursor()"),
        ("Django", "admit_in_sql(cursor", "admit_in_sql(connection"),
    ],
)
def test_wrong_object_is_rejected(library: str, correct: str, mistake: str, database: Database) -> None:
    run, source = LIBRARIES[library]

    with pytest.raises(TypeError, match="accounts"):
        run(source.replace(correct, mistake), database, 1, NEW_TOKEN)

    assert database.balance() == 0


def test_async_cursor_is_rejected_by_the_blocking_function(database: Database) -> None:
    """The fence would never run, and the row count of the earlier statement would admit any token."""
    run, source = LIBRARIES["async psycopg"]
    source = source.replace("await open_fenced_cursor(connection", "admit_in_sql(await connection.execute('SELECT 1')")
    source = source.replace("import open_fenced_cursor", "import admit_in_sql")

    with pytest.raises(TypeError, match="open_fenced_cursor"):
        run(source, database, 1, NEW_TOKEN)


def test_forgotten_await_writes_nothing(database: Database) -> None:
    run, source = LIBRARIES["async psycopg"]
    source = source.replace("await open_fenced_cursor", "open_fenced_cursor")

    with pytest.raises(AttributeError) as raised:
        run(source, database, 1, NEW_TOKEN)

    raised.traceback[-1].locals["cursor"].close()  # otherwise Python warns about the coroutine in a later test
    assert database.balance() == 0


def test_guide_shows_the_real_table() -> None:
    assert example_after("Protecting SQL transactions").strip() == FENCES_TABLE


def test_successive_holders_deposit_with_their_tokens(database: Database, coord_address: str) -> None:
    deposit = load_deposit(example_after("psycopg"))

    with connect(coord_address) as client:
        names = {"client": client, "connection": database.direct, "deposit": deposit}
        for _ in range(2):
            exec(example_after("Pass the token"), names)

    assert database.balance() == 20


@pytest.mark.parametrize("database", ["SQLite", "PostgreSQL"], indirect=True)
def test_cleanup_deletes_only_the_rows_of_workers_that_have_exited(database: Database, coord_address: str) -> None:
    find_token, delete_rows = (example.text for example in examples_in(SQL_GUIDE) if "FROM fences" in example.text)

    def admit(resource: str, token: int) -> None:
        with closing(database.connect()) as connection:
            admit_in_sql(connection.cursor(), resource, token)
            connection.commit()

    with connect(coord_address) as old_worker:
        with old_worker.lock("/locks/accounts") as held:
            admit("accounts", held.token)
        mails = old_worker.queue("/mails")
        mails.put_all([b"ann", b"bob", b"eve"])
        for _ in range(2):
            with mails.take() as item:
                admit(f"mails/{item.name}", item.token)
        [(noted_token,)] = database.direct.execute(find_token)
    with connect(coord_address) as new_worker:
        mails = new_worker.queue("/mails")
        with mails.take() as paused:
            paused.release()
        with mails.take() as finished:
            admit(f"mails/{finished.name}", finished.token)

    database.direct.execute(delete_rows.replace("4711", str(noted_token)))
    database.direct.commit()

    assert set(database.direct.execute("SELECT resource FROM fences")) == {("accounts",), (f"mails/{finished.name}",)}
    assert paused.token > noted_token, "no deleted row could have refused a new worker"
    with pytest.raises(StaleToken):
        admit(f"mails/{paused.name}", paused.token)


def test_database_timeout_unblocks_the_successor_of_a_stuck_holder(database: Database, host: str) -> None:
    import psycopg

    run, source = LIBRARIES["psycopg"]
    database.direct.execute("CREATE ROLE shop LOGIN SUPERUSER")
    database.direct.execute(example_after("Set timeouts in the database").replace("10s", "1s"))

    with closing(psycopg.connect(host=host, user="shop", dbname="postgres")) as stuck:
        admit_in_sql(stuck.cursor(), "accounts", OLD_TOKEN)
        run(source, database, 100, NEW_TOKEN)

        with pytest.raises(psycopg.DatabaseError):
            stuck.execute("UPDATE accounts SET balance = 1")

    assert database.balance() == 100


@pytest.mark.parametrize("level", ["REPEATABLE_READ", "SERIALIZABLE"])
def test_strict_isolation_needs_a_retry_after_waiting_for_the_fence(level: str, database: Database) -> None:
    import psycopg

    deposit = load_deposit(example_after("psycopg"))

    with closing(database.connect()) as successor, ThreadPoolExecutor() as pool:
        successor.isolation_level = psycopg.IsolationLevel[level]
        with database.direct.transaction():
            deposit(database.direct, 1, OLD_TOKEN)
            first_try = pool.submit(deposit, successor, 100, NEW_TOKEN)
            wait_until(lambda: database.direct.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone())

        with pytest.raises(psycopg.errors.SerializationFailure) as raised:
            first_try.result()
        assert "admit_in_sql" in [entry.name for entry in raised.traceback]
        assert database.balance() == 1
        deposit(successor, 100, NEW_TOKEN)

    assert database.balance() == 101


def test_statement_outlives_its_killed_process(database: Database, host: str) -> None:
    command = [str(POSTGRESQL / "psql"), "-Xc", "UPDATE accounts SET balance = 1", f"host={host} user=postgres"]

    with database.direct.transaction():
        database.direct.execute("LOCK TABLE accounts")
        with subprocess.Popen(command) as holder:
            try:
                wait_until(lambda: database.direct.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone())
            finally:
                holder.kill()

    wait_until(lambda: database.balance() == 1, "the killed process's statement commits")
