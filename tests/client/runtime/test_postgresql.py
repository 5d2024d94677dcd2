"""A leader that works on a real PostgreSQL stops, although the error of its rollback replaces the cancellation."""

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from tempfile import TemporaryDirectory

import pytest

from coord_client import LockLost, connect
from tests.requirements import POSTGRESQL
from tests.waiting import WAIT_TIMEOUT, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("postgresql")]


@pytest.fixture
def database() -> Iterator[str]:
    """Connection string of a new PostgreSQL server, which listens only on a Unix socket."""
    user = "postgres" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    with TemporaryDirectory() as home:  # another user cannot enter `tmp_path`
        if user is not None:
            shutil.chown(home, user)
        subprocess.run([POSTGRESQL / "initdb", "-N", "-U", "postgres", home], user=user, cwd=home, check=True)
        command = [str(POSTGRESQL / "postgres"), "-F", "-D", home, "-k", home, "-h", ""]
        with subprocess.Popen(command, user=user, cwd=home) as server:
            try:
                wait_until(lambda: subprocess.call([POSTGRESQL / "pg_isready", "-h", home]) == 0, "PostgreSQL is ready")
                yield f"host={home} user=postgres"
            finally:
                server.send_signal(signal.SIGINT)


def test_leader_stops_although_its_rollback_fails(coord_address: str, database: str) -> None:
    import psycopg

    replaced: list[BaseException | None] = []

    async def work(backends: asyncio.Queue[int]) -> None:
        while True:
            async with await psycopg.AsyncConnection.connect(database) as connection:
                try:
                    try:
                        await connection.execute("SELECT 1")
                        backends.put_nowait(connection.info.backend_pid)
                        await asyncio.Event().wait()  # stands for a long step of the transaction
                    finally:
                        await connection.rollback()
                except psycopg.OperationalError as error:
                    replaced.append(error.__context__)

    async def lead(backends: asyncio.Queue[int]) -> None:
        async with connect(coord_address) as client, client.election("/leader"):
            await work(backends)

    async def depose() -> None:
        backends: asyncio.Queue[int] = asyncio.Queue()
        leader = asyncio.create_task(lead(backends))
        async with connect(coord_address) as client, await psycopg.AsyncConnection.connect(database) as operator:
            await operator.execute("SELECT pg_terminate_backend(%s, 60000)", [await backends.get()])
            await client.delete("/leader", recursive=True)
        with pytest.raises(LockLost):
            await leader

    asyncio.run(asyncio.wait_for(depose(), WAIT_TIMEOUT))

    assert [type(error) for error in replaced] == [asyncio.CancelledError]
