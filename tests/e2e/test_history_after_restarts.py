"""After an incident, many writes and a restart of all members, the command line still explains and undoes it."""

import signal
import time
from datetime import datetime
from pathlib import Path

import pytest
import trio

from coord.testing.local.cluster import running
from coord_client import Client, connect
from coord_client._runtime.concurrency import for_each
from tests.cli.commands import Ended, Shell
from tests.e2e.clusters import TEST_TIMEOUT
from tests.waiting import POLL_PAUSE

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(600)]

LOCK = "/locks/invoices"
SESSION_TIMEOUT = 2


async def run(shell: Shell, *arguments: str) -> Ended:
    """Run a command that must succeed, while this process keeps its sessions alive."""
    ended = await trio.to_thread.run_sync(shell.coord, *arguments)
    assert ended.code == 0, ended.stderr
    return ended


async def until_lock_is(client: Client, *, is_held: bool) -> float:
    """Wait for the state of the lock, and return the time."""
    with trio.fail_after(TEST_TIMEOUT):
        while bool(await client.lock(LOCK).holders()) != is_held:
            await trio.sleep(POLL_PAUSE)
    return time.time()


async def write_elsewhere(client: Client, writes: int) -> None:
    async def write(number: int) -> None:
        await client.set(f"/busy/{number % 100}", b"%100d" % number)

    for number in range(100):
        await client.create(f"/busy/{number}", make_parents=True)
    await for_each(range(writes), write)


@pytest.mark.parametrize(
    "writes", [pytest.param(2000, marks=pytest.mark.ci), pytest.param(200_000, marks=pytest.mark.slow)]
)
async def test_each_member_names_the_killed_holder_and_a_deleted_subtree_returns(tmp_path: Path, writes: int) -> None:
    async with running(tmp_path) as cluster:
        shell, file = Shell(cluster.servers), tmp_path / "deleted.json"
        members = [Shell(cluster.address(member)) for member in cluster.members]
        async with connect(cluster.servers) as client:
            started = time.time()
            options = ("--name", "night-shift", "--session-timeout", str(SESSION_TIMEOUT))
            with shell.start("lock", LOCK, *options, "--", "sleep", "60") as holder:
                try:
                    held = await until_lock_is(client, is_held=True)
                    (znode,) = await client.get_children(LOCK)
                    token = (await client.get(f"{LOCK}/{znode}")).stat.czxid
                finally:
                    holder.send_signal(signal.SIGKILL)
            freed = await until_lock_is(client, is_held=False)
            for number in range(600):
                await client.create(f"/shop/items/{number}", b'{"price": %d}' % number, make_parents=True)
            original, before = (await run(shell, "export", "/shop")).stdout, datetime.now().isoformat()
            await run(shell, "rm", "-r", "--yes", "/shop")
            await write_elsewhere(client, writes)
        for member in members:
            await run(member, "admin", "snapshot")
        for number in cluster.members:
            await cluster.stop(number)
        await cluster.start()

        for member in members:
            document = (await run(member, "history", LOCK, "--json")).document
            (tenure,) = document["holders"]
            since, until = (datetime.fromisoformat(tenure[key]).timestamp() for key in ("from", "until"))
            assert (tenure["name"], tenure["token"], tenure["reason"]) == ("night-shift", token, "expired")
            assert started < since < held < until < freed
            assert document["gap"] is None
            assert (await run(member, "export", "/shop", "--at", before)).stdout == original
        file.write_bytes((await run(shell, "export", "/shop", "--at", before)).stdout)
        assert "create /shop/items/599" in (await run(shell, "import", str(file), "--dry-run")).lines
        await run(shell, "import", str(file))
        assert (await run(shell, "export", "/shop")).stdout == original
