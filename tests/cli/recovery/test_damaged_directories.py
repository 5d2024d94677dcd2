"""`coord restore` on damaged data directories, without a server."""

import json
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from coord.backup.bootstrap import load
from coord.backup.survivors import losses, salvage
from coord.cli import main
from coord.server.storage.errors import DirectoryInUse
from coord.server.storage.files import RealFiles
from tests.backup.building import OldCluster, is_reserved
from tests.cli.commands import Shell, obeying_permissions


def restore(*directories: Path) -> Result:
    new = directories[0].with_name("new")
    return CliRunner().invoke(main, ["restore", *map(str, directories), "--data", str(new), "--yes", "--json"])


@pytest.fixture(scope="module")
def old_cluster() -> OldCluster:
    old_cluster = OldCluster()
    old_cluster.fill(20)
    return old_cluster


@pytest.fixture
def damaged(old_cluster: OldCluster, tmp_path: Path) -> Path:
    """Return the directory of member 1 of a cluster of three, with a damaged log."""
    directory = old_cluster.member(tmp_path / "1", 1, 20)
    flip_byte(directory / "0000000002.wal")
    return directory


def flip_byte(file: Path) -> None:
    content = bytearray(file.read_bytes())
    content[50] ^= 1
    file.write_bytes(content)


def content_of(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.ci
@pytest.mark.parametrize("damage", [flip_byte, Path.unlink])
@pytest.mark.parametrize(("pattern", "kept_index"), [("*.wal", 10), ("identity.json", 20)])
def test_read_only_directory_is_restored_up_to_the_damage(
    old_cluster: OldCluster, tmp_path: Path, damage: Callable[[Path], None], pattern: str, kept_index: int
) -> None:
    directory = old_cluster.member(tmp_path / "2", member=2, until=20, snapshots=[10])
    for file in directory.glob(pattern):
        damage(file)
    before = content_of(directory)
    for file in before:
        file.chmod(0o400)

    arguments = ["restore", str(directory), "--data", str(tmp_path / "new"), "--yes", "--json"]
    command = [*obeying_permissions(), sys.executable, "-m", "coord", *arguments]
    result = subprocess.run(command, stdout=subprocess.PIPE, check=True)

    restored = json.loads(result.stdout)
    assert restored["znodes"] == len(old_cluster.machine(kept_index).znodes)
    assert restored["zxid"] > old_cluster.last
    assert content_of(directory) == before


@pytest.mark.ci
def test_directory_without_intact_data_is_refused(damaged: Path) -> None:
    flip_byte(min(damaged.glob("*.wal")))

    result = restore(damaged)

    assert result.exit_code == 1
    assert f"Error: {damaged}" in result.stderr
    assert is_reserved(damaged.with_name("new"))


@pytest.mark.ci
def test_snapshot_alone_is_restored(old_cluster: OldCluster, tmp_path: Path) -> None:
    directory = old_cluster.member(tmp_path / "2", member=2, until=20, snapshots=[10])
    for file in [directory / "identity.json", *directory.glob("*.wal")]:
        file.unlink()

    result = restore(directory)

    assert json.loads(result.stdout)["znodes"] == len(old_cluster.machine(10).znodes)


@pytest.mark.ci
def test_directory_that_forgot_its_member_is_not_a_duplicate(old_cluster: OldCluster, tmp_path: Path) -> None:
    first = old_cluster.member(tmp_path / "1", member=1, until=20)
    second = old_cluster.member(tmp_path / "2", member=2, until=20)
    for file in [second / "identity.json", *second.glob("*.wal")]:
        file.write_bytes(b"x" * 4096)

    assert restore(first, second).exit_code == 0


@pytest.mark.ci
def test_directory_that_forgot_its_cluster_is_still_compared(old_cluster: OldCluster, tmp_path: Path) -> None:
    restore(old_cluster.member(tmp_path / "1", member=1, until=20))
    foreign = (tmp_path / "new").rename(tmp_path / "foreign")
    (foreign / "identity.json").unlink()

    assert "another cluster" in restore(tmp_path / "1", foreign).stderr


@pytest.mark.ci
def test_future_or_reused_bootstrap_time_cannot_lower_later_tokens(damaged: Path) -> None:
    shell = Shell("127.0.0.1:1")
    soon = datetime.now(UTC) + timedelta(seconds=2)
    options = "--yes", "--json", "--bootstrap-time", soon.isoformat()

    first = shell.ask("restore", str(damaged), "--data", f"{damaged}-first", *options)
    reused = shell.ask("restore", f"{damaged}-first", "--data", f"{damaged}-reused", *options)
    later = restore(damaged)

    assert reused.code == 1
    assert "--bootstrap-time" in reused.stderr
    assert json.loads(later.stdout)["zxid"] > first.document["zxid"]


@pytest.mark.ci
def test_longer_intact_log_is_preferred(old_cluster: OldCluster, damaged: Path) -> None:
    intact = old_cluster.member(damaged.with_name("2"), member=2, until=18)

    result = restore(damaged, intact)

    assert json.loads(result.stdout)["znodes"] == len(old_cluster.machine(18).znodes)


@pytest.mark.ci
def test_damaged_directory_does_not_count_toward_a_majority(damaged: Path) -> None:
    survivor = salvage(str(damaged))

    assert survivor.member in losses([survivor], load(survivor)).missing


@pytest.mark.ci
@pytest.mark.e2e
def test_damaged_directory_is_locked_until_the_operator_answers(damaged: Path) -> None:
    new = damaged.with_name("new")

    with Shell("127.0.0.1:1").on_terminal("restore", str(damaged), "--data", str(new)) as terminal:
        terminal.until_shown("[y/N]")
        with pytest.raises(DirectoryInUse):
            RealFiles(str(damaged)).lock()  # as a server does
        terminal.type("n\n")
        assert terminal.wait() == 1

    assert is_reserved(new)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("restore {0}/1 --data {0}/full --yes", "is not empty"),
        ("admin migrate {0}/1 --data {0}/full", "is not empty"),
        ("restore {0}/1 --data {0}/1/new --yes", "must be a new directory outside of"),
        ("admin skip 1 {0}/full --yes", "is not a member's data directory"),
    ],
)
def test_wrong_directory_is_refused_first_and_unchanged(damaged: Path, line: str, message: str) -> None:
    root = damaged.parent
    (root / "full").mkdir()
    (root / "full" / "file").touch()
    before = content_of(root)

    result = CliRunner().invoke(main, line.format(root))

    assert message in result.output
    assert content_of(root) == before
