"""A command that waits for a lock, or for a cluster in trouble, says so."""

import re
import subprocess
from pathlib import Path

import pytest
import trio

from coord.testing.local.cluster import running
from coord_client import connect
from tests.cli.commands import TEST_TIMEOUT, Shell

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


def test_waiters_name_the_holder_except_under_cron(coord_address: str) -> None:
    shell = Shell(coord_address)
    shell.ask("lease", "acquire", "/named", "--owner=run-7", "--ttl=10m")
    lock = ("lock", "/named", "--timeout=5", "--", "true")
    waiters = [
        shell.start("lease", "acquire", "/named", "--owner=run-8", "--ttl=1", "--timeout=5", stderr=subprocess.PIPE),
        shell.start(*lock, stderr=subprocess.PIPE, env=shell.environment | {"CI": "true"}),
        shell.start(*lock, stderr=subprocess.PIPE),
    ]

    with shell.on_terminal(*lock) as terminal:
        terminal.until_shown("waiting for the lock, held by 'run-7'")
    logs = [waiter.communicate(timeout=TEST_TIMEOUT)[1] for waiter in waiters]

    line = rb"/named: waiting for the lock, held by 'run-7' \(9m\d\ds remaining\)"
    assert [len(re.findall(line, log)) for log in logs] == [1, 1, 0]


def test_holder_of_a_free_lock_reports_no_wait(coord_address: str) -> None:
    ended = Shell(coord_address).coord("lock", "/free", "--", "sleep", "2.5", CI="true")

    assert (ended.code, ended.stderr) == (0, "")


def test_wait_continues_if_the_holder_cannot_be_read(coord_address: str) -> None:
    shell = Shell(coord_address)
    holder = "/hidden/0__lock__0000000000"
    shell.ask("put", "/hidden", "")
    assert shell.ask("put", holder, "secret", "--acl=world:anyone:a").code == 0

    with shell.start("lease", "acquire", "/hidden", "--owner=run-8", "--ttl=1", stderr=subprocess.PIPE) as waiter:
        assert waiter.stderr is not None
        line = waiter.stderr.readline()
        shell.ask("rm", holder)

        assert waiter.wait(TEST_TIMEOUT) == 0
    assert line == b"/hidden: waiting for the lock, held by another client\n"
