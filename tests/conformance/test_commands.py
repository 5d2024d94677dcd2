"""Real servers and commands: the audit file, `coord backup` and `coord restore`.

One cluster has all kinds side by side. Its life is played once, and each test examines what it has left.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest
import trio

from coord import embedded
from coord.admin import Admin
from coord.testing.local.cluster import LocalCluster, running
from coord_client import connect
from tests.cli.commands import Shell
from tests.conformance.exemptions import Exemption
from tests.conformance.kinds import KINDS, Kind
from tests.e2e.clusters import TEST_TIMEOUT

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

OFFLINE: Final = Shell("127.0.0.1:1")


@dataclass(frozen=True, slots=True)
class Remains:
    """The files of a cluster that has ended. The znode `a` of each subtree has got two writes with a quorum."""

    backup: Path
    audit_log: Path
    survivor: Path
    """Data directory of a member that was partitioned at the end. It has acknowledged a third write where it could."""
    acknowledged: dict[Kind, int]
    """Number of the last acknowledged write."""


async def write_everywhere(cluster: LocalCluster, member: int, number: int) -> None:
    """Write to each subtree at one member, and wait until the log has the writes."""
    async with connect(cluster.address(member), name="writer") as client:
        for kind in KINDS:
            write = client.create if number == 1 else client.set
            await write(f"{kind.root}/a", kind.data(number))
        with trio.fail_after(TEST_TIMEOUT):
            while (await Admin(client).status()).unmerged:
                await trio.sleep(0.02)


async def play(directory: Path) -> Remains:
    backup, audit_log = directory / "backup", directory / "audit.log"
    async with running(directory, options=["--audit-log", str(audit_log)]) as cluster:
        leader = await cluster.leader()
        follower = next(member for member in cluster.members if member != leader)
        async with connect(cluster.address(follower)) as client:
            for kind in KINDS:
                await kind.prepare(client)
        await write_everywhere(cluster, follower, 1)
        await write_everywhere(cluster, follower, 2)
        acknowledged = dict.fromkeys(KINDS, 2)

        cluster.network.isolate(follower)
        async with connect(cluster.address(follower), read_only=True, connect_timeout=TEST_TIMEOUT) as client:
            for kind in filter(Exemption.NO_QUORUM.covers, KINDS):
                await client.set(f"{kind.root}/a", kind.data(3))
                acknowledged[kind] = 3
        done = await trio.to_thread.run_sync(Shell(cluster.address(leader)).ask, "backup", str(backup))
        assert done.code == 0, done.stderr
    return Remains(backup, audit_log, directory / f"member-{follower}", acknowledged)


@pytest.fixture(scope="module")
def remains(tmp_path_factory: pytest.TempPathFactory) -> Remains:
    return trio.run(play, tmp_path_factory.mktemp("old"))


@pytest.fixture(scope="module", params=["backup", "directory"])
def new_cluster(
    request: pytest.FixtureRequest, remains: Remains, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    """Address of a server whose data directory the command has made."""
    data = tmp_path_factory.mktemp("new") / "data"
    source = [str(remains.backup)] if request.param == "backup" else [str(remains.survivor), "--yes"]
    done = OFFLINE.ask("restore", *source, "--data", str(data))
    assert done.code == 0, done.stderr
    with embedded(data) as server:
        yield server.address


async def test_new_cluster_has_the_data_and_the_policy(new_cluster: str, remains: Remains, kind: Kind) -> None:
    path = f"{kind.root}/a"
    async with connect(new_cluster) as client:
        policies = {subtree.path: subtree.policy for subtree in (await Admin(client).status()).subtrees}
        assert policies.get(kind.root, "") == kind.policy
        assert remains.acknowledged[kind] == (3 if Exemption.UNMERGED_BACKUP.covers(kind) else 2)
        assert (await client.get(path)).data == kind.shown(2)

        await client.set(path, kind.data(3))

        assert (await client.get(path)).data == kind.shown(3)


def test_audit_file_has_one_line_for_each_write(remains: Remains, kind: Kind) -> None:
    records = map(json.loads, remains.audit_log.read_text().splitlines())

    writes = [
        (record["operation"], record["result"])
        for record in records
        if record.get("path") == f"{kind.root}/a" and record["session_name"] == "writer"
    ]

    assert writes == [("create", "ok"), ("set_data", "ok")]
