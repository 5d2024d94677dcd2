"""`coord policy clear` with real servers: no acknowledged write is lost."""

import re
from pathlib import Path

import pytest
import trio

from coord.cli.common.exit_codes import ExitCode
from coord.testing.local.cluster import running
from coord_client import connect
from coord_protocol.errors import ExtensionError
from tests.cli.commands import Ended, Shell

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120), pytest.mark.ci]


async def coord(shell: Shell, *arguments: str) -> Ended:
    return await trio.to_thread.run_sync(shell.coord, *arguments)


async def test_counter_keeps_what_all_servers_accept_while_its_policy_is_cleared(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        shell = Shell(cluster.servers)
        assert (await coord(shell, "policy", "set", "/visits", "kind=crdt", "type=counter")).code == 0
        accepted = 0

        async def add(member: int) -> None:
            nonlocal accepted
            async with connect(cluster.address(member)) as client:
                while True:
                    try:
                        await client.crdt.counter("/visits").add(1)
                    except ExtensionError:  # the subtree is closed, or has no policy any more
                        return
                    accepted += 1

        async with trio.open_nursery() as nursery:
            for member in cluster.members:
                nursery.start_soon(add, member)
            while not accepted:
                await trio.sleep(0.01)
            assert (await coord(shell, "policy", "clear", "/visits")).code == 0
        assert accepted > 0
        assert (await coord(shell, "get", "/visits")).text == str(accepted)


async def test_policy_is_kept_while_a_server_may_have_writes(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        shell = Shell(cluster.servers)
        assert (await coord(shell, "policy", "set", "/visits", "kind=crdt", "type=counter")).code == 0
        leader = await cluster.leader()
        alone = next(member for member in cluster.members if member != leader)
        async with connect(cluster.address(leader)) as client:
            cluster.network.isolate(alone)
            async with connect(cluster.address(alone), read_only=True, connect_timeout=20) as partitioned:
                assert await partitioned.crdt.counter("/visits").add(5) == 5

            refused = await coord(shell, "policy", "clear", "/visits")
            assert refused.code == ExitCode.NO
            assert re.search(f"(a member|member {alone}) may have writes that are not merged yet", refused.stderr)
            assert await client.crdt.counter("/visits").add(7) == 7

        cluster.network.heal()
        with trio.fail_after(60):
            while (await coord(shell, "policy", "clear", "/visits")).code:
                await trio.sleep(0.1)
        assert (await coord(shell, "get", "/visits")).text == "12"
