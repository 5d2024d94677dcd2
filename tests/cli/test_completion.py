"""Shell completion of commands, options and paths. Names of znodes are never interpreted by the shell."""

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import Final

import pytest

from coord.cli.common.znode_paths import MAX_COMPLETIONS
from coord.cli.completion import SCRIPTS
from coord.testing.local.ports import free_ports
from coord_client import Create
from coord_client.sync import connect
from tests.cli.commands import ON_A_TERMINAL, Shell, Terminal
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

# `coord` for a shell: completes as usual, but without the limit of half a second, and records its arguments.
PROGRAM: Final = """\
#!/bin/sh
if [ -n "$_COORD_COMPLETE" ]; then
    exec {python} -c "import coord.cli.common.znode_paths as paths, coord.cli
paths.COMPLETION_TIMEOUT = 60.0
coord.cli.main(prog_name='coord')" "$@"
fi
printf '%s\\n' "$@" > called.part
mv called.part called
"""

# Commands to start each shell so that it shows ">>" when it is ready.
STARTS: Final = {
    "bash": ("bash", "--rcfile", "{rc}", "-i"),
    "zsh": ("env", "ZDOTDIR={directory}", "zsh", "-d", "-i"),
    "fish": ("fish", "--no-config", "--init-command", "source {rc}", "--interactive"),
}
PROMPTS: Final = {
    "bash": "PS1='>>'",
    "zsh": "PS1='>>'; autoload -U compinit; compinit -D -u",
    "fish": "function fish_prompt; echo '>>'; end",
}

# A shell that does more with this name than pass it on would run a command, or split it into several arguments.
HOSTILE: Final = (
    "$(touch ran)`touch ran`$((x[$(touch ran)]));touch ran;&|<>(){1,2}[a]*?~#!!^%:=@+,'\" \\ é$HOME ${x:=1} -rf \\"
)


@pytest.fixture
def shell(coord_address: str) -> Shell:
    """A shell whose root has /apple/core, /apricot and /banana."""
    root = f"/cli-{os.urandom(8).hex()}"
    with connect(f"{coord_address}{root}") as client:
        for path in ("/apple/core", "/apricot", "/banana"):
            client.create(path, make_parents=True)
    return Shell(f"{coord_address}{root}")


def offered(shell: Shell, *words: str) -> list[str]:
    """The candidates that a shell receives for the last word."""
    kind, *candidates = shell.ask(*words, _COORD_COMPLETE="zsh").lines
    assert kind == "plain"
    return [each.partition("\t")[0] for each in candidates]


def test_paths_commands_and_options_are_completed(shell: Shell) -> None:
    assert offered(shell, "get", "/ap") == ["/apple", "/apricot"]
    assert offered(shell, "rm", "/banana", "/apr") == ["/apricot"]
    assert offered(shell, "acl", "get", "/b") == ["/banana"]
    assert offered(shell, "wa") == ["watch"]
    assert offered(shell, "admin", "sn") == ["snapshot"]
    assert offered(shell, "--completion", "") == list(SCRIPTS)
    assert offered(shell, "ls", "--js") == ["--json"]
    assert offered(shell, "top", "--sort=wa") == ["--sort=waiting"]
    assert shell.ask("put", "--if-absent", "/a", "--file", "", _COORD_COMPLETE="zsh").lines == ["file"]


def test_single_match_includes_its_children(shell: Shell) -> None:
    assert offered(shell, "get", "/app") == ["/apple", "/apple/core"]


@pytest.mark.parametrize(("last", "offered_last"), [("c", "c"), ("c\u202e", "b")], ids=["printable", "unprintable"])
def test_shortened_list_has_the_common_prefix_of_all_matches(shell: Shell, last: str, offered_last: str) -> None:
    names = [*(f"a-{number:04}" for number in range(MAX_COMPLETIONS)), "b", last]
    with connect(shell.servers) as client:
        client.transaction(*(Create(f"/banana/{name}") for name in names))

    candidates = offered(shell, "get", "/banana/")

    assert len(candidates) == MAX_COMPLETIONS
    assert (candidates[0], candidates[-1]) == ("/banana/a-0000", f"/banana/{offered_last}")


def test_slash_completes_to_children_of_root(shell: Shell) -> None:
    assert offered(shell, "ls", "/") == ["/apple", "/apricot", "/banana"]


def test_completion_uses_servers_of_command_line(shell: Shell) -> None:
    elsewhere = Shell("127.0.0.1:1")

    assert offered(elsewhere, "get", "--servers", shell.servers, "/b") == ["/banana"]


def test_completion_is_empty_when_no_server_answers() -> None:
    assert offered(Shell(f"127.0.0.1:{free_ports(1)[0]}"), "get", "/") == []


def test_unprintable_name_is_not_offered(shell: Shell) -> None:
    """It could look like another name on the command line: U+202E reverses the direction of the text after it."""
    with connect(shell.servers) as client:
        client.create("/b\u202ea")

    assert offered(shell, "get", "/b") == ["/banana"]


def test_completion_script_of_older_release_gets_no_names(shell: Shell) -> None:
    """That script would insert them unquoted."""
    assert shell.ask(_COORD_COMPLETE="bash_complete", COMP_WORDS="coord get /", COMP_CWORD="2").text.strip() == ""


@pytest.mark.parametrize(
    ("name", "quotes"),
    [
        *(("bash", quotes) for quotes in ("", "'", '"')),
        *(pytest.param("zsh", quotes, marks=pytest.mark.needs("zsh")) for quotes in ("", '"')),
        pytest.param("fish", "", marks=pytest.mark.needs("fish")),
    ],
)
def test_hostile_name_is_completed_literally(
    name: str, quotes: str, shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Press Tab and Enter in a real shell: it must call `coord` with the path, and run nothing else."""
    if shutil.which(name) is None:
        pytest.skip(f"{name} is not installed")
    program = tmp_path / "coord"
    program.write_text(PROGRAM.format(python=shlex.quote(sys.executable)))
    program.chmod(0o755)
    if not os.access(program, os.X_OK):
        pytest.skip("the temporary directory is mounted with noexec")
    rc = tmp_path / ".zshrc"
    rc.write_text(f"{PROMPTS[name]}\n{shell.ask('--completion', name).text}")
    start = [word.format(rc=rc, directory=tmp_path) for word in STARTS[name]]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    with connect(shell.servers) as client:
        client.create(f"/hostile/{HOSTILE}", make_parents=True)

    with Terminal([sys.executable, "-c", ON_A_TERMINAL, *start], shell) as terminal:
        terminal.until_shown(">>")
        terminal.type(f"coord get {quotes}/hostile/\t\r")
        wait_until((tmp_path / "called").exists)

    assert (tmp_path / "called").read_text().splitlines() == ["get", f"/hostile/{HOSTILE}"]
    assert not (tmp_path / "ran").exists()


def test_connection_options_before_the_command_are_completed_and_used(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.cli.common.znode_paths.COMPLETION_TIMEOUT", 60.0)
    elsewhere = Shell("127.0.0.1:1")

    assert offered(elsewhere, "--ser") == ["--servers"]
    assert offered(elsewhere, "--servers", shell.servers, "memb") == ["member"]
    assert offered(elsewhere, "--servers", shell.servers, "get", "/b") == ["/banana"]
    assert elsewhere.ask("--tls-ca", "", _COORD_COMPLETE="zsh").lines == ["file"]
