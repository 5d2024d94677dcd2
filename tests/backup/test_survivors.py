"""Reading the directories of remaining members: all their entries are found, and nothing is changed."""

from contextlib import closing
from pathlib import Path

import pytest

from coord.backup.bootstrap import load
from coord.backup.errors import BootstrapError
from coord.backup.survivors import Survivor, losses, most_up_to_date
from coord.core.raft.ready import Persist
from coord.core.raft.types import Integrity, MemberId
from coord.server.storage.errors import CorruptLog, CorruptSnapshot, DirectoryInUse
from coord.server.storage.files import RealFiles, StoppedFiles
from coord.server.storage.store import Store
from tests.backup.building import OldCluster


@pytest.fixture(scope="module")
def old_cluster() -> OldCluster:
    old_cluster = OldCluster()
    old_cluster.fill(40)
    return old_cluster


def contents(directory: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in directory.rglob("*") if file.is_file()}


@pytest.mark.parametrize("snapshots", [(), (10,), (10, 20), (30,), (44,)])
def test_survivor_has_all_entries_and_stays_unchanged(
    old_cluster: OldCluster, tmp_path: Path, snapshots: tuple[int, ...]
) -> None:
    """Committed and uncommitted entries."""
    directory = old_cluster.member(tmp_path / "1", 1, 44, snapshots)
    before = contents(directory)

    survivor = Survivor(StoppedFiles(str(directory)))
    machine = load(survivor)
    survivor.close()

    assert machine.digest() == old_cluster.machine(44).digest()
    assert (survivor.end, survivor.log_hash) == (old_cluster.log_id(44), old_cluster.log_hash(44))
    assert contents(directory) == before


def test_most_up_to_date_survivor_is_chosen(old_cluster: OldCluster, tmp_path: Path) -> None:
    """The term of the last entry decides first, then the index."""
    long = Survivor(StoppedFiles(str(old_cluster.member(tmp_path / "1", 1, 30))))
    longer = Survivor(StoppedFiles(str(old_cluster.member(tmp_path / "2", 2, 31))))
    assert most_up_to_date([long, longer]) is longer

    other = OldCluster()
    other.append(b"", term=2)
    later = Survivor(StoppedFiles(str(other.member(tmp_path / "3", 3, other.last))))
    assert most_up_to_date([long, longer, later]) is later


@pytest.mark.parametrize(
    ("left", "missing", "has_majority"), [([1], (2, 3), False), ([1, 3], (2,), True), ([2, 4], (1, 3), False)]
)
def test_losses_name_missing_members(
    old_cluster: OldCluster, tmp_path: Path, left: list[int], missing: tuple[int, ...], has_majority: bool
) -> None:
    survivors = [Survivor(StoppedFiles(str(old_cluster.member(tmp_path / str(member), member, 30)))) for member in left]

    lost = losses(survivors, load(most_up_to_date(survivors)))

    assert (lost.members, lost.missing, lost.has_majority) == ((1, 2, 3), missing, has_majority)


def test_survivor_that_had_lost_data_is_incomplete(old_cluster: OldCluster, tmp_path: Path) -> None:
    """Other members may have been the majority for what it had lost."""
    directories = [old_cluster.member(tmp_path / str(member), member, 30) for member in (1, 2)]
    with closing(Store.open(RealFiles(str(directories[1])), MemberId(2))) as store:
        store.write([Persist(1, None, None, [], integrity=Integrity.LOST)])
    survivors = [Survivor(StoppedFiles(str(directory))) for directory in directories]

    lost = losses(survivors, load(survivors[0]))

    assert (lost.missing, lost.has_majority) == ((2, 3), False)


def test_older_snapshot_and_log_replace_damaged_newest_snapshot(old_cluster: OldCluster, tmp_path: Path) -> None:
    directory = old_cluster.member(tmp_path / "1", 1, 44, (10, 20))
    newest = max((directory / "snapshots").glob("*.snap"))
    newest.write_bytes(newest.read_bytes()[:-1])

    assert load(Survivor(StoppedFiles(str(directory)))).digest() == old_cluster.machine(44).digest()


def test_unusable_directories_are_named(old_cluster: OldCluster, tmp_path: Path) -> None:
    directory = old_cluster.member(tmp_path / "1", 1, 44, (10,))
    store = Store.open(RealFiles(str(directory)), MemberId(1))
    with pytest.raises(DirectoryInUse):
        Survivor(StoppedFiles(str(directory)))
    store.close()
    with pytest.raises(BootstrapError, match="not a member's data directory"):
        Survivor(StoppedFiles(str(tmp_path)))
    same = [
        Survivor(StoppedFiles(str(directory))),
        Survivor(StoppedFiles(str(old_cluster.member(tmp_path / "copy", 1, 30)))),
    ]
    with pytest.raises(BootstrapError, match="not the only directory of member 1"):
        most_up_to_date(same)
    for survivor in same:
        survivor.close()

    log = min(directory.glob("*.wal"))
    content = bytearray(log.read_bytes())
    content[700] ^= 1
    log.write_bytes(content)
    with pytest.raises(CorruptLog, match=rf"{log.name}, offset"):
        Survivor(StoppedFiles(str(directory)))


def test_truncated_log_needs_intact_snapshot(old_cluster: OldCluster, tmp_path: Path) -> None:
    directory = old_cluster.member(tmp_path / "1", 1, 44, (20, 30))
    assert not (directory / "0000000001.wal").exists()
    for snapshot in (directory / "snapshots").glob("*.snap"):
        snapshot.write_bytes(b"")

    with pytest.raises(CorruptSnapshot, match=r"damaged: 0+30\.snap, 0+20\.snap"):
        Survivor(StoppedFiles(str(directory)))
