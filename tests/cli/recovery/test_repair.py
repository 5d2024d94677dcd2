"""`coord admin repair` on directories without a server."""

from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from coord.cli.recovery.repair import repair
from coord.core.raft.ready import Persist
from coord.core.raft.types import Integrity, MemberId
from coord.server.storage.files import RealFiles
from coord.server.storage.store import Store
from tests.backup.building import OldCluster


def run(directory: Path) -> Result:
    return CliRunner().invoke(repair, [str(directory), "--yes"])


@pytest.fixture
def damaged(tmp_path: Path) -> Path:
    """Return the directory of member 1 of a cluster of three, with a damaged log."""
    old_cluster = OldCluster()
    old_cluster.fill(20)
    directory = old_cluster.member(tmp_path / "1", 1, 20)
    segment = min(directory.glob("*.wal"))
    content = bytearray(segment.read_bytes())
    content[len(content) // 2] ^= 1
    segment.write_bytes(content)
    return directory


def integrity(directory: Path) -> Integrity:
    with closing(Store.open(RealFiles(str(directory)), MemberId(1))) as store:
        return store.stored.integrity


@pytest.mark.ci
def test_member_of_cluster_does_not_forget_that_it_lost_data(damaged: Path) -> None:
    """Otherwise it would vote without what it has acknowledged."""
    result = run(damaged)

    assert result.exit_code == 1
    assert "member 1 restores its lost data from members 2, 3 when it starts" in result.output
    assert integrity(damaged) is Integrity.LOST


@pytest.mark.ci
def test_single_server_goes_on_after_interrupted_repair(tmp_path: Path) -> None:
    with closing(Store.open(RealFiles(str(tmp_path)), MemberId(1))) as store:
        store.write([Persist(1, None, None, [], integrity=Integrity.LOST)])

    result = run(tmp_path)

    assert "has lost data" in result.output
    assert integrity(tmp_path) is Integrity.INTACT
