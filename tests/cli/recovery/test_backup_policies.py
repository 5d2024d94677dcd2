"""`coord backup`, `restore` and `recovery rebuild` with CRDT and chain subtrees."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from coord import embedded
from coord.testing.local.blocking import Cluster
from coord_client import connect
from coord_client.crdt import send
from coord_protocol.extensions.consistency import CrdtRequest
from tests.cli.commands import Shell
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

OFFLINE = Shell("127.0.0.1:1")


@contextmanager
def serving(data: Path) -> Iterator[Shell]:
    with embedded(data) as server:
        yield Shell(str(server.address))


def set_policy(shell: Shell, path: str, *settings: str) -> None:
    assert shell.ask("policy", "set", path, *settings).code == 0


def add_five(servers: str, number: int) -> int:
    """Send the addition with this number, always with the same client id. Return the counter's value."""

    async def add() -> int:
        async with connect(servers, read_only=True, connect_timeout=30) as client:
            response = await send(client.session, CrdtRequest("/visits", b"+5", bytes(12), number, 1, None))
        return int(response.data or 0)

    return trio.run(add)


def wait_until_merged(shell: Shell) -> None:
    wait_until(lambda: "unmerged 0" in " ".join(shell.ask("status").text.split()))


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["backup", "directory"])
def test_new_cluster_counts_each_addition_once_and_keeps_chain_data(kind: str, tmp_path: Path) -> None:
    old, backup, new = tmp_path / "old", tmp_path / "backup", tmp_path / "new"
    with serving(old) as shell:
        set_policy(shell, "/visits", "kind=crdt", "type=counter")
        set_policy(shell, "/flags", "kind=chain")
        assert add_five(shell.servers, 1) == 5
        assert shell.ask("put", "--if-absent", "/flags/dark", "on").code == 0
        wait_until_merged(shell)
        saved = shell.ask("backup", str(backup))

    source = [str(backup)] if kind == "backup" else [str(old), "--yes"]
    done = OFFLINE.ask("restore", *source, "--data", str(new))

    with serving(new) as shell:
        assert [add_five(shell.servers, number) for number in (1, 2, 2)] == [5, 10, 10]
        assert shell.ask("get", "/flags/dark").text == "on"
        wait_until_merged(shell)
        assert shell.ask("get", "/visits").text == "10"
    for ended in (saved, done):
        assert "/flags" not in ended.stderr
        assert "/visits is a CRDT subtree" in ended.stderr
    assert "has unmerged writes" not in done.stderr


@pytest.mark.ci
def test_recover_names_directory_with_unmerged_writes(coord_cluster: Cluster, tmp_path: Path) -> None:
    shell, left = Shell(coord_cluster.address(1)), next(tmp_path.rglob("member-1"))
    set_policy(shell, "/visits", "kind=crdt", "type=counter")
    add_five(shell.servers, 1)
    wait_until_merged(shell)
    coord_cluster.kill(2)
    coord_cluster.kill(3)
    assert add_five(shell.servers, 2) == 10
    coord_cluster.kill(1)

    done = OFFLINE.ask("restore", str(left), "--yes", "--data", str(tmp_path / "new"))

    assert f"{left} has unmerged writes that the new cluster lacks; znodes: 1, such as /visits" in done.stderr
    with serving(tmp_path / "new") as shell:
        assert shell.ask("get", "/visits").text == "5"
        assert add_five(shell.servers, 2) == 10
