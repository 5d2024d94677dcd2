"""`coord backup`, `restore` and `recovery rebuild`. `tests/e2e` tests the restored clusters."""

import shlex
from pathlib import Path

import pytest

from tests.backup.building import OldCluster, is_reserved
from tests.cli.commands import Shell

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def old_cluster() -> OldCluster:
    old_cluster = OldCluster()
    old_cluster.fill(30)
    return old_cluster


@pytest.fixture
def backup(old_cluster: OldCluster, tmp_path: Path) -> Path:
    return old_cluster.save(tmp_path / "backup", old_cluster.last)


def test_backup_is_one_private_file_that_verify_accepts(coord_address: str, tmp_path: Path) -> None:
    shell, file = Shell(coord_address), tmp_path / "new" / "backup"

    saved = shell.ask("backup", str(file), "--json").document

    assert list(file.parent.iterdir()) == [file]
    assert (file.stat().st_mode & 0o777, file.stat().st_size) == (0o600, saved["bytes"])
    assert f"intact, cluster {saved['cluster']} up to zxid {saved['zxid']}," in shell.ask("verify", str(file)).text


def test_backup_replaces_no_earlier_backup(coord_address: str, backup: Path) -> None:
    before = backup.read_bytes()

    ended = Shell(coord_address).ask("backup", str(backup))

    assert ended.code == 1
    assert f"{backup} exists" in ended.stderr
    assert backup.read_bytes() == before


def test_backup_to_stdout_is_refused() -> None:
    """Otherwise `coord backup - > file` would succeed, and `file` would contain only the summary."""
    assert Shell("127.0.0.1:1").ask("backup", "-").code == 2


def test_damaged_backup_is_refused_with_file_and_offset(backup: Path, tmp_path: Path) -> None:
    shell = Shell("127.0.0.1:1")
    content = bytearray(backup.read_bytes())
    content[200] ^= 1
    backup.write_bytes(content)

    for command in (("verify", str(backup)), ("restore", str(backup), "--data", str(tmp_path / "new"))):
        ended = shell.ask(*command)
        assert ended.code == 1
        assert f"{backup}, offset" in ended.text + ended.stderr
    assert is_reserved(tmp_path / "new")


@pytest.mark.parametrize(
    ("names", "code", "message"),
    [
        (["missing"], 1, "there is no backup"),
        (["."], 1, "is not a member's data directory"),
        ([".", "missing"], 2, "missing is not a directory"),
    ],
)
def test_restore_needs_a_backup_or_data_directories(tmp_path: Path, names: list[str], code: int, message: str) -> None:
    (tmp_path / "old").mkdir()
    sources = [str(tmp_path / "old" / name) for name in names]

    ended = Shell("127.0.0.1:1").ask("restore", *sources, "--yes", "--data", str(tmp_path / "new"))

    assert ended.code == code
    assert message in ended.stderr


def test_backup_without_server_writes_nothing(tmp_path: Path) -> None:
    ended = Shell("127.0.0.1:1").ask("backup", str(tmp_path / "backup"), "--timeout", "0.2")

    assert ended.code == 3
    assert list(tmp_path.iterdir()) == []


@pytest.mark.ci
def test_restore_prints_commands_for_other_members(backup: Path, tmp_path: Path) -> None:
    shell = Shell("127.0.0.1:1")
    members = "1=a:1,2=b:2"

    first = shell.ask("restore", str(backup), "--data", str(tmp_path / "1"), "--members", members)
    command = next(line for line in first.lines if line.startswith("coord restore"))
    second = shell.ask(*command.removesuffix(" …").split()[1:], str(tmp_path / "2"))

    cluster = first.text.split("cluster ")[1].split()[0]
    assert first.code == second.code == 0
    assert f"member 2 of the new cluster {cluster}" in second.text


@pytest.mark.ci
@pytest.mark.parametrize("has_own_data", [False, True])
def test_restore_with_a_folder_names_it_for_other_members(backup: Path, tmp_path: Path, has_own_data: bool) -> None:
    shell, folder = Shell("127.0.0.1:1"), tmp_path / "the cluster"
    shell.ask("init", "a", "b", "--folder", str(folder))
    data = ["--data", str(tmp_path / "1")] if has_own_data else []

    first = shell.ask("restore", str(backup), "--folder", str(folder), *data)
    words = [str(tmp_path / "2") if word == "…" else word for word in shlex.split(first.lines[-1])]
    second = shell.ask(*words[1:])

    cluster = first.text.split("cluster ")[1].split()[0]
    place = tmp_path / "2" if has_own_data else folder / "member-2/data"
    assert f"member 2 of the new cluster {cluster} is in {place}:" in second.text
    assert ("--members" in words, "coord app" in first.stderr) == (False, False)


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        (("--bootstrap-time", "2020-01-01T00:00:00+00:00"), "24 hours"),
        (("--bootstrap-time", "2020-01-01"), "zone"),
        (("--bootstrap-time", "yesterday"), "expected a time"),
        (("--members", "1=a:1", "--id", "2"), "not among"),
        (("--members", "a:1"), "expected ID"),
    ],
)
def test_invalid_restore_options_fail(backup: Path, tmp_path: Path, options: tuple[str, ...], complaint: str) -> None:
    ended = Shell("127.0.0.1:1").ask("restore", str(backup), "--data", str(tmp_path / "new"), *options)

    assert ended.code == 2
    assert complaint in ended.stderr
    assert is_reserved(tmp_path / "new")


def test_rebuild_refuses_its_source_as_the_new_directory(old_cluster: OldCluster, tmp_path: Path) -> None:
    left = old_cluster.member(tmp_path / "left", 1, 30)

    ended = Shell("127.0.0.1:1").ask("restore", str(left), "--data", f"{left}/../left", "--yes")

    assert ended.code == 2
    assert "--data must be a new directory" in ended.stderr


@pytest.mark.ci
def test_recover_reports_possible_losses_and_asks(old_cluster: OldCluster, tmp_path: Path) -> None:
    left = old_cluster.member(tmp_path / "left", 1, 30)
    shell = Shell("127.0.0.1:1")
    command = ("restore", str(left), "--data", str(tmp_path / "new"))

    assert "--yes" in shell.ask(*command).stderr, "stdin is not a terminal"
    with shell.on_terminal(*command) as terminal:
        terminal.until_shown("loading")
        terminal.until_shown("up to zxid 30 of term 1")
        terminal.until_shown("incomplete: 2, 3")
        terminal.until_shown("is lost")
        terminal.until_shown("Create a new cluster from it?")
        terminal.type("n\n")
        assert terminal.wait() == 1
    assert is_reserved(tmp_path / "new")
    done = shell.ask(*command, "--yes", "--json")
    assert done.code == 0
    assert done.document["member"] == 1


@pytest.mark.ci
def test_recover_reports_that_majority_is_present(old_cluster: OldCluster, tmp_path: Path) -> None:
    left = [str(old_cluster.member(tmp_path / str(member), member, 25 + member)) for member in (1, 2)]

    done = Shell("127.0.0.1:1").ask("restore", *left, "--data", str(tmp_path / "new"), "--yes")

    assert f"{left[1]} is the most up-to-date" in done.stderr
    assert "These directories are a majority" in done.stderr
    assert "lost if a directory is an old copy" in done.stderr


@pytest.mark.ci
def test_verify_erases_its_progress_bar_before_it_prints_the_result(coord_address: str, tmp_path: Path) -> None:
    shell = Shell(coord_address)
    backup = str(tmp_path / "backup")
    assert shell.coord("backup", backup).code == 0
    erase_line = "\x1b[2K"

    with shell.on_terminal("verify", backup) as terminal:
        terminal.until_shown(f"{erase_line}{backup}: intact")


@pytest.mark.ci
def test_progress_is_shown_on_terminal(coord_address: str, tmp_path: Path) -> None:
    shell, backup = Shell(coord_address), str(tmp_path / "backup")
    commands = {
        ("backup", backup): ("saving",),
        ("verify", backup): ("checking",),
        ("restore", backup, "--data", str(tmp_path / "new")): ("loading", "writing"),
    }
    for command, stages in commands.items():
        with shell.on_terminal(*command) as terminal:
            for what in stages:
                terminal.until_shown(what)
            assert terminal.wait() == 0
