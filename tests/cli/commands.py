"""Run `coord` as scripts do, and return its output and exit code."""

import json
import os
import select
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import click
import pytest
from click.testing import CliRunner

from coord.cli import main

TEST_TIMEOUT = 60.0  # seconds; reached only by a failing test
SETPRIV = shutil.which("setpriv")


def obeying_permissions() -> list[str]:
    """Return the words before a command that take from root the right to ignore the permissions of files."""
    if os.geteuid() != 0:
        return []
    if SETPRIV is None:
        pytest.skip("root ignores permissions, and setpriv is missing")
    return [SETPRIV, "--bounding-set=-all"]


@dataclass(frozen=True)
class Ended:
    """Result of a command."""

    code: int
    stdout: bytes
    stderr: str

    @property
    def text(self) -> str:
        return self.stdout.decode()

    @property
    def lines(self) -> list[str]:
        return self.text.splitlines()

    @property
    def document(self) -> Any:
        return json.loads(self.stdout)


@dataclass(frozen=True)
class Shell:
    """A shell whose COORD_SERVERS names these servers."""

    servers: str

    @property
    def environment(self) -> dict[str, str]:
        return os.environ | {"COORD_SERVERS": self.servers, "PYTHONUNBUFFERED": "1"}

    def coord(self, *arguments: str, stdin: bytes = b"", **environment: str) -> Ended:
        """Run a command in its own process and wait for its end."""
        done = subprocess.run(
            [sys.executable, "-m", "coord", *arguments],
            input=stdin,
            capture_output=True,
            timeout=TEST_TIMEOUT,
            env=self.environment | environment,
            check=False,
        )
        return Ended(done.returncode, done.stdout, done.stderr.decode())

    def ask(self, *arguments: str, stdin: bytes = b"", **environment: str) -> Ended:
        """Run a command in this process, which is twenty times faster. Not for commands that fork, and not inside an
        event loop."""
        result = CliRunner().invoke(main, arguments, input=stdin, env=self.environment | environment, prog_name="coord")
        if result.exception is not None and not isinstance(result.exception, SystemExit):
            raise result.exception
        return Ended(result.exit_code, result.stdout_bytes, result.stderr)

    def start(self, *arguments: str, **options: Any) -> subprocess.Popen[bytes]:
        """Start a command in its own process. The caller ends it."""
        return subprocess.Popen([sys.executable, "-m", "coord", *arguments], **{"env": self.environment, **options})

    def on_terminal(self, *arguments: str) -> Terminal:
        """Start a command on its own terminal."""
        return Terminal([sys.executable, "-c", ON_A_TERMINAL, sys.executable, "-m", "coord", *arguments], self)


# `pty.spawn` passes our stdin on as keyboard input.
ON_A_TERMINAL = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"


class Terminal:
    """An interactive terminal with a running command."""

    def __init__(self, command: list[str], shell: Shell) -> None:
        self._process = subprocess.Popen(command, env=shell.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._shown = b""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self._process.kill()
        self._process.communicate()

    def until_shown(self, text: str) -> None:
        """Wait until `text` is shown, after the previously awaited text."""
        assert self._process.stdout is not None
        deadline = time.monotonic() + TEST_TIMEOUT
        while text.encode() not in self._shown:
            readable, _, _ = select.select([self._process.stdout], [], [], max(0.0, deadline - time.monotonic()))
            data = os.read(self._process.stdout.fileno(), 1000) if readable else b""
            assert data, f"{text!r} is not shown, only {self._shown!r}"
            self._shown += data
        self._shown = self._shown.partition(text.encode())[2]

    def type(self, text: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(text.encode())
        self._process.stdin.flush()

    def wait(self) -> int:
        """Wait for the command's end and return its exit code."""
        return self._process.wait(TEST_TIMEOUT)


def all_commands(command: click.Command = main, name: str = "") -> Iterator[tuple[str, click.Command]]:
    """Yield each command that runs without a further name, with its full name."""
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield name.strip(), command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for each in command.list_commands(context):
            found = command.get_command(context, each)
            assert found is not None
            yield from all_commands(found, f"{name} {each}")


def numbers_in(file: Path) -> list[float]:
    """Numbers in the file, one per line; empty if it does not exist. An unfinished last line is ignored."""
    text = file.read_text() if file.exists() else ""
    return [float(line) for line in text[: text.rfind("\n") + 1].split()]
