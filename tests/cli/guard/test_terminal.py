"""A command under a lock can use the terminal as under flock(1), and is never suspended silently."""

import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from coord_client.sync import connect
from tests.cli.commands import ON_A_TERMINAL, TEST_TIMEOUT, Shell, Terminal

pytestmark = pytest.mark.slow

RC = """
cd {directory}; PS1='>>'; HISTFILE=
export PYTHON={python}
alias coord='"$PYTHON" -m coord'
"""
ASK = "echo ready >/dev/tty; read line </dev/tty; echo got $line >/dev/tty"
DEAF_PARENT = f"trap : TTIN TTOU; sh -c '{ASK}'"
"""A command that is not suspended together with its child, like timeout(1)."""
SLOW_TO_FORK = """
import os, runpy, time
os.register_at_fork(after_in_parent=lambda: time.sleep(0.5))
runpy.run_module("coord", run_name="__main__")
"""
"""`coord` on a busy machine, where a forked child runs long before its parent continues."""
SLOW_SENTINEL = """
import os, runpy, signal, time
forks = []
def start_late():
    time.sleep(0.4 * len(forks))
    signal.signal(signal.SIGTTIN, signal.getsignal(signal.SIGTTIN))  # discards it, if it is pending and ignored
os.register_at_fork(before=lambda: forks.append(None), after_in_child=start_late)
runpy.run_module("coord", run_name="__main__")
"""
"""`coord` with a late sentinel, on a system that drops an ignored signal even while it is blocked."""


@pytest.fixture
def terminal(coord_address: str, tmp_path: Path) -> Iterator[Terminal]:
    """An interactive bash, which has job control."""
    (tmp_path / "ask").write_text(ASK)
    (tmp_path / "deaf").write_text(DEAF_PARENT)
    (tmp_path / "rc").write_text(RC.format(directory=tmp_path, python=shlex.quote(sys.executable)))
    bash = [sys.executable, "-c", ON_A_TERMINAL, "bash", "--rcfile", str(tmp_path / "rc"), "-i"]
    with Terminal(bash, Shell(coord_address)) as terminal:
        terminal.until_shown(">>")
        yield terminal


def answer(terminal: Terminal, text: str) -> None:
    terminal.until_shown("ready")
    terminal.type(f"{text}\n")
    terminal.until_shown(f"got {text}")


@pytest.mark.parametrize(
    "line",
    [
        "lock /l -- sh ask >out",
        "lock /l -- sh ask </dev/null >out 2>&1",
        "lock /l -- sh ask | cat",
        "lock /l -- sh deaf | cat",
        """lock /l -- sh -c '"$PYTHON" -c "import tty; tty.setcbreak(0)"; sh ask' | cat""",
        "once /l --every 60 -- sh ask </dev/null",
        "elect /l --once -- sh ask",
    ],
)
def test_command_gets_an_answer(terminal: Terminal, line: str) -> None:
    terminal.type(f"coord {line}; echo code $?\n")

    answer(terminal, "yes")
    terminal.until_shown("code 0")


@pytest.mark.parametrize("program", [SLOW_TO_FORK, SLOW_SENTINEL], ids=["guard", "sentinel"])
def test_command_gets_an_answer_despite_a_slow_helper(terminal: Terminal, tmp_path: Path, program: str) -> None:
    (tmp_path / "slow.py").write_text(program)

    terminal.type('"$PYTHON" slow.py lock /l -- sh deaf | cat; echo code $?\n')

    answer(terminal, "yes")
    terminal.until_shown("code 0")


def test_command_and_pager_take_turns(terminal: Terminal) -> None:
    command = "sh ask; echo; until test -e paged; do sleep 0.05; done; sh ask"
    terminal.type(f"coord lock /l -- sh -c '{command}' | sh -c 'read line; sh ask; : >paged; cat'; echo code $?\n")

    for text in ("command", "pager", "again"):
        answer(terminal, text)
    terminal.until_shown("code 0")


def test_background_command_says_that_it_waits(terminal: Terminal) -> None:
    terminal.type("coord lock /l -- sh ask >out 2>&1 &\n")
    terminal.until_shown("waits for the terminal and still holds the lock")

    terminal.type("fg; echo code $?\nyes\n")

    terminal.until_shown("got yes")
    terminal.until_shown("code 0")


def test_ctrl_z_does_not_suspend_a_pipeline(terminal: Terminal) -> None:
    terminal.type("coord lock /l -- sh -c 'sleep 0.5; echo be''gan; sleep 2; sh ask' | cat; echo code $?\n")
    terminal.until_shown("began")

    terminal.type("\x1a")

    terminal.until_shown("not suspended")
    answer(terminal, "yes")
    terminal.until_shown("code 0")


def test_ctrl_c_ends_elect_while_its_command_has_the_terminal(terminal: Terminal) -> None:
    terminal.type("coord elect /l -- sh -c 'sh ask; echo waiting | cat - /dev/tty'; echo code $?\n")
    answer(terminal, "yes")
    terminal.until_shown("waiting")  # a shell can miss a SIGINT that arrives while it starts a program

    terminal.type("\x03")

    terminal.until_shown("code 0")


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ('lock /l -- "$PYTHON" deploy.py', "deploying"),
        ('lock /l -- "$PYTHON" deploy.py </dev/null', "deploying"),
        ('once /l --every 60 -- "$PYTHON" deploy.py', "deploying"),
        ('elect /l --once -- "$PYTHON" deploy.py', "deploying"),
        ("lock /taken -- true", "rival"),
        ("elect /taken --once -- true", "standing for election"),
        ("shell commands", "/taken"),
    ],
)
def test_ctrl_c_ends_the_calling_script(
    terminal: Terminal, coord_address: str, tmp_path: Path, line: str, shown: str
) -> None:
    (tmp_path / "deploy.py").write_text("import time\nprint('deploying')\nfor _ in range(600): time.sleep(0.1)")
    (tmp_path / "commands").write_text("watch /taken --initial")
    (tmp_path / "script").write_text(f'"$PYTHON" -m coord {line}\n: >continued')
    with connect(coord_address, name="rival") as client, client.lock("/taken"):
        terminal.type("bash script\n")
        terminal.until_shown(shown)

        terminal.type("\x03")
        terminal.until_shown(">>")

    assert not (tmp_path / "continued").exists()


def test_stopped_command_is_reported_and_can_be_ended(coord_address: str) -> None:
    with Shell(coord_address).start("lock", "/l", "--", "sh", "-c", "kill -STOP $$", stderr=subprocess.PIPE) as process:
        assert process.stderr is not None
        assert b"suspended and still holds the lock" in process.stderr.readline()

        process.terminate()

        assert process.wait(TEST_TIMEOUT) == 128 + signal.SIGTERM
