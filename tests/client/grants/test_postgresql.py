"""A leader that works on a real PostgreSQL stops, although the error of its rollback replaces the cancellation."""

import asyncio
from collections.abc import Iterator

import pytest

from coord_client import LockLost, connect
from tests.postgresql import running_postgresql
from tests.waiting import WAIT_TIMEOUT

pytestmark = [pytest.mark.e2e, pytest.mark.needs("postgresql")]


@pytest.fixture
def database() -> Iterator[str]:
    """Connection string of a new PostgreSQL server, which listens only on a Unix socket."""
    with running_postgresql() as host:
        yield f"host={host} user=postgres"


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
