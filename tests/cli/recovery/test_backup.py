"""`coord backup`, `restore` and `recovery rebuild`. `tests/e2e` tests the restored clusters."""

from pathlib import Path

import pytest

from tests.backup.building import History
from tests.cli.commands import Shell

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def history() -> History:
    history = History()
    history.fill(30)
    return history


@pytest.fixture
def backup(history: History, tmp_path: Path) -> Path:
    history.save(tmp_path / "backup", 20, 25, history.last)
    return tmp_path / "backup"


def test_backup_reports_what_it_saved_and_verifies_it(coord_address: str, tmp_path: Path) -> None:
    shell, directory = Shell(coord_address), str(tmp_path / "backup")

    first = shell.ask("backup", directory)
    second = shell.ask("backup", directory, "--json").document
    full = shell.ask("backup", directory, "--full")
    sound = shell.ask("verify", directory).text

    assert first.text.startswith("saved a full backup")
    assert "(the first backup)" in first.text
    assert second["saved"] == "new"
    assert len(second["files"]) == 2
    assert "(as requested)" in full.text
    assert f"{directory}: intact, cluster {second['cluster']} up to zxid" in sound


def test_backup_saves_whole_state_when_log_outgrows_it(
    coord_address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.backup.download.OUTGROWN_BYTES", 0)
    shell, directory = Shell(coord_address), str(tmp_path / "backup")
    shell.ask("backup", directory)
    shell.ask("create", "/large", "-", stdin=bytes(100_000))
    shell.ask("rm", "/large")

    assert shell.ask("backup", directory, "--json").document["saved"] == "new"
    assert "had become larger" in shell.ask("backup", directory).text
    assert len(list((tmp_path / "backup").iterdir())) == 3, "with the lock"


def test_damaged_backup_is_refused_with_file_and_offset(backup: Path, tmp_path: Path) -> None:
    shell = Shell("127.0.0.1:1")
    state = next(backup.glob("state-*"))
    content = bytearray(state.read_bytes())
    content[200] ^= 1
    state.write_bytes(content)

    for command in (("verify", str(backup)), ("restore", str(backup), "--data", str(tmp_path / "new"))):
        ended = shell.ask(*command)
        assert ended.code == 1
        assert f"{state.name}, offset" in ended.text + ended.stderr
    assert not (tmp_path / "new").exists()


def test_directory_without_backup_is_refused(coord_address: str, tmp_path: Path) -> None:
    (tmp_path / "letters.txt").write_text("mine")
    backup, restore = ("backup", str(tmp_path)), ("restore", str(tmp_path), "--data", str(tmp_path / "new"))
    for command, reason in ((backup, "does not contain a backup"), (restore, "there is no backup")):
        ended = Shell(coord_address).ask(*command)
        assert ended.code == 1
        assert reason in ended.stderr


def test_backup_without_server_writes_nothing(tmp_path: Path) -> None:
    ended = Shell("127.0.0.1:1").ask("backup", str(tmp_path / "backup"), "--timeout", "0.2")

    assert ended.code == 3
    assert Shell("127.0.0.1:1").ask("verify", str(tmp_path / "backup")).code == 1


def test_restore_prints_commands_for_other_members(backup: Path, tmp_path: Path) -> None:
    shell = Shell("127.0.0.1:1")
    members = "1=a:1,2=b:2"

    first = shell.ask("restore", str(backup), "--data", str(tmp_path / "1"), "--members", members)
    command = next(line for line in first.lines if line.startswith("coord restore"))
    second = shell.ask(*command.removesuffix(" …").split()[1:], str(tmp_path / "2"))

    cluster = first.text.split("cluster ")[1].split()[0]
    assert first.code == second.code == 0
    assert f"member 2 of the new cluster {cluster}" in second.text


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
    assert not (tmp_path / "new").exists()


def test_rebuild_refuses_its_source_as_the_new_directory(history: History, tmp_path: Path) -> None:
    left = history.member(tmp_path / "left", 1, 30)

    ended = Shell("127.0.0.1:1").ask("recovery", "rebuild", str(left), "--data", f"{left}/../left", "--yes")

    assert ended.code == 2
    assert "--data must be a new directory" in ended.stderr


def test_recover_reports_possible_losses_and_asks(history: History, tmp_path: Path) -> None:
    left = history.member(tmp_path / "left", 1, 30)
    shell = Shell("127.0.0.1:1")
    command = ("recovery", "rebuild", str(left), "--data", str(tmp_path / "new"))

    assert "--yes" in shell.ask(*command).stderr, "stdin is not a terminal"
    with shell.on_terminal(*command) as terminal:
        terminal.until_shown("loading")
        terminal.until_shown("up to zxid 30 of term 1")
        terminal.until_shown("incomplete: 2, 3")
        terminal.until_shown("is lost")
        terminal.until_shown("Create a new cluster from it?")
        terminal.type("n\n")
        assert terminal.wait() == 1
    assert not (tmp_path / "new").exists()
    done = shell.ask(*command, "--yes", "--json")
    assert done.code == 0
    assert done.document["member"] == 1


def test_recover_reports_that_majority_is_present(history: History, tmp_path: Path) -> None:
    left = [str(history.member(tmp_path / str(member), member, 25 + member)) for member in (1, 2)]

    done = Shell("127.0.0.1:1").ask("recovery", "rebuild", *left, "--data", str(tmp_path / "new"), "--yes")

    assert f"{left[1]} is the most up-to-date" in done.stderr
    assert "nothing that was acknowledged is missing" in done.stderr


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
