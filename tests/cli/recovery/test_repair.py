"""`coord admin repair` on directories without a server."""

from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from coord.cli import main
from coord.cli.recovery.repair import repair
from coord.core.raft.membership import Configuration, encode_configuration
from coord.core.raft.ready import Persist
from coord.core.raft.types import EntryBatch, HardState, Index, Integrity, MemberId, Term
from coord.server.storage.files import RealFiles
from coord.server.storage.store import Store
from tests.backup.building import OldCluster
from tests.cli.commands import Shell


def run(directory: Path) -> Result:
    return CliRunner().invoke(repair, [str(directory), "--yes"])


@pytest.fixture
def damaged(tmp_path: Path) -> Path:
    """Return the directory of member 1 of a cluster of three, with a damaged log."""
    old_cluster = OldCluster()
    old_cluster.fill(20)
    directory = old_cluster.member(tmp_path / "1", 1, 20)
    segment = min(directory.glob("*.wal"))
    flip_byte(segment, segment.stat().st_size // 2)
    return directory


def single_server(directory: Path, member: int) -> Path:
    """Write a directory whose log has the configuration of a single server, several times."""
    configuration = encode_configuration(Configuration((MemberId(member),)))
    with closing(Store.open(RealFiles(str(directory)), MemberId(member), segment_bytes=8192)) as store:
        for index in range(1, 8):
            store.write(
                [
                    Persist(
                        1, HardState(Term(1), None), None, [EntryBatch(Index(index), 1, Term(1), configuration, True)]
                    )
                ]
            )
    return directory


def flip_byte(file: Path, offset: int) -> None:
    content = bytearray(file.read_bytes())
    content[offset] ^= 1
    file.write_bytes(content)


def content_of(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def integrity(directory: Path, member: int = 1) -> Integrity:
    with closing(Store.open(RealFiles(str(directory)), MemberId(member))) as store:
        return store.stored.integrity


@pytest.mark.ci
def test_member_of_cluster_is_refused_and_unchanged(damaged: Path) -> None:
    """After a repair, it would vote without what it has acknowledged."""
    before = content_of(damaged)

    result = run(damaged)

    assert result.exit_code == 1
    assert "member 1 restores its lost data from members 2, 3 when it starts" in result.output
    assert content_of(damaged) == before


@pytest.mark.ci
def test_directory_is_refused_if_the_damage_precedes_its_configuration(damaged: Path) -> None:
    """Its intact beginning does not show that it belongs to a member of a cluster."""
    flip_byte(min(damaged.glob("*.wal")), 50)
    before = content_of(damaged)

    result = run(damaged)

    assert result.exit_code == 1
    assert "has no data before the damage" in result.output
    assert content_of(damaged) == before


@pytest.mark.ci
def test_single_server_goes_on_after_interrupted_repair(tmp_path: Path) -> None:
    single_server(tmp_path, 1)
    with closing(Store.open(RealFiles(str(tmp_path)), MemberId(1))) as store:
        store.write([Persist(1, None, None, [], integrity=Integrity.LOST)])

    verified = CliRunner().invoke(main, ["verify", str(tmp_path)])
    result = run(tmp_path)

    assert verified.exit_code == 1
    assert "has lost data" in verified.output
    assert "has lost data" in result.output
    assert integrity(tmp_path) is Integrity.INTACT


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.parametrize(("name", "offset"), [("0000000001.wal", 2048), ("identity.json", 50)])
def test_single_server_with_any_id_is_changed_only_after_yes(tmp_path: Path, name: str, offset: int) -> None:
    data = single_server(tmp_path / "data", 2)
    flip_byte(data / name, offset)
    before = content_of(data)

    with Shell("127.0.0.1:1").on_terminal("admin", "repair", str(data)) as terminal:
        terminal.until_shown("Continue without the lost data?")
        terminal.type("n\n")
        assert terminal.wait() == 1

    assert content_of(data) == before
    assert run(data).exit_code == 0
    assert integrity(data, 2) is Integrity.INTACT


@pytest.mark.ci
def test_restore_names_the_directory_to_leave_out(damaged: Path, tmp_path: Path) -> None:
    result = CliRunner().invoke(main, ["restore", str(damaged), "--data", str(tmp_path / "new"), "--yes"])

    assert result.exit_code == 1
    assert f"Leave {damaged} out" in result.output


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
