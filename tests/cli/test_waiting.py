"""A command that waits for a cluster in trouble says so."""

import subprocess
from pathlib import Path

import pytest
import trio

from coord.testing.local.cluster import running
from coord_client import connect
from tests.cli.commands import Shell

pytestmark = [pytest.mark.ci, pytest.mark.e2e, pytest.mark.timeout(120)]


@pytest.mark.parametrize(("failing", "words"), [((1, 2), b"quorum lost"), ((1, 2, 3), b"no server of")])
async def test_waiter_for_a_lock_reports_an_outage(tmp_path: Path, failing: tuple[int, ...], words: bytes) -> None:
    async with running(tmp_path) as cluster, connect(cluster.servers) as client:
        await client.create("/lock/0__lock__", make_parents=True, sequence=True)  # a holder that needs no session
        with Shell(cluster.servers).start("lock", "/lock", "--", "true", stderr=subprocess.PIPE) as command:
            assert command.stderr is not None
            try:
                with trio.fail_after(30):
                    while len(await client.get_children("/lock")) < 2:
                        await trio.sleep(0.1)
                for member in failing:
                    await cluster.kill(member)
                with trio.fail_after(60):
                    line = await trio.to_thread.run_sync(command.stderr.readline, abandon_on_cancel=True)
            finally:
                command.kill()

    assert line.startswith(b"waiting: " + words)
