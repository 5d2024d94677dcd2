"""go-zookeeper, the client of Vault, Traefik and Prometheus, keeps its session when its server cannot serve.

This client waits almost seven session timeouts for the answer to a handshake. So it depends on the server to close the
connection.
"""

import os
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import pytest
import trio

from coord import Cluster
from coord.testing.local.processes import end, lines_of
from tests.e2e.clusters import TEST_TIMEOUT
from tests.requirements import GO_PATH

pytestmark = [pytest.mark.needs("go"), pytest.mark.slow, pytest.mark.e2e, pytest.mark.timeout(180)]

SESSION_TIMEOUT: Final = 8  # seconds


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("go")
    settings = {"GO111MODULE": "off", "GOPATH": str(GO_PATH), "GOCACHE": str(directory / "cache"), "CGO_ENABLED": "0"}
    source = Path(__file__).parent / "go" / "session.go"
    subprocess.run(["go", "build", "-o", directory / "session", source], env=os.environ | settings, check=True)
    return directory / "session"


@asynccontextmanager
async def go_client(program: Path, cluster: Cluster, *members: int) -> AsyncIterator[Callable[[], Awaitable[str]]]:
    """Run a client that tries the members in this order. Yield a function that waits for the client's next event, such
    as "session 2"."""
    member_at = {cluster.address(member): member for member in members}
    command = [str(program), f"{SESSION_TIMEOUT}s", *member_at]
    process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert process.stdout is not None
    lines = lines_of(process.stdout)

    async def next_event() -> str:
        with trio.fail_after(TEST_TIMEOUT):
            state, address = (await anext(lines)).split()
        return f"{state} {member_at[address]}"

    try:
        yield next_event
    finally:
        await end([process])
        async for _ in lines:  # an unfinished generator causes a warning
            pass


@pytest.mark.parametrize("one_way", [False, True], ids=["no leader", "not heard by the leader"])
async def test_old_and_new_clients_move_to_the_majority(program: Path, coord_cluster: Cluster, one_way: bool) -> None:
    leader = coord_cluster.leader()
    failed, other = (member for member in coord_cluster.members if member != leader)

    async with go_client(program, coord_cluster, failed, other) as old:
        assert await old() == f"session {failed}"
        coord_cluster.partition([failed], [leader, other], one_way=one_way)

        async with go_client(program, coord_cluster, failed, other) as new:
            assert [await new(), await new()] == [f"disconnected {failed}", f"session {other}"]
        assert [await old(), await old()] == [f"disconnected {failed}", f"session {other}"]


async def test_election_disconnects_no_client(program: Path, coord_cluster: Cluster) -> None:
    leader = coord_cluster.leader()
    follower = leader % 3 + 1

    async with go_client(program, coord_cluster, follower) as event:
        assert await event() == f"session {follower}"
        coord_cluster.isolate(leader)

        with trio.move_on_after(SESSION_TIMEOUT * 3 / 4):
            pytest.fail(f"the election has caused the event {await event()!r}")


async def test_client_is_refused_until_the_quorum_is_back(program: Path, coord_cluster: Cluster) -> None:
    """This is what `TestIntegration_NoQuorum` of go-zookeeper's own suite expects."""
    async with go_client(program, coord_cluster, 1) as event:
        assert await event() == "session 1"
        coord_cluster.kill(2)
        coord_cluster.kill(3)
        assert await event() == "disconnected 1"

        for _ in range(2):
            with trio.fail_after(4):
                assert await event() == "disconnected 1"
        coord_cluster.start(2)

        while (latest := await event()) == "disconnected 1":
            pass
        assert latest == "session 1", "an expiry would be reported first"
