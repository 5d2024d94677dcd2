"""Tests that the terminal is always restored, and that drawing does not flicker."""

import os
import pty
import termios
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
import trio
from rich.console import Console

from coord.cli.tui.terminal import Terminal

END = b"\x04 that was all"


@dataclass
class Window:
    """Both ends of a pseudo-terminal: `program` is used by the program, `person` by the user."""

    terminal: Terminal
    program: int
    person: int

    def settings(self) -> list[Any]:
        return termios.tcgetattr(self.program)

    def written(self) -> str:
        """Return everything that the program has written since the last call, however many reads that takes."""
        os.write(self.program, END)
        data = b""
        while not data.endswith(END):
            data += os.read(self.person, 65536)
        return data.removesuffix(END).decode()


@pytest.fixture
def window() -> Iterator[Window]:
    person, program = pty.openpty()
    with os.fdopen(os.dup(program), "w", encoding="utf-8") as output:
        console = Console(file=output, force_terminal=True, force_interactive=True, legacy_windows=False, _environ={})
        yield Window(Terminal(console, program), program, person)
    os.close(person)
    os.close(program)


def test_terminal_is_restored_after_exception(window: Window) -> None:
    before = window.settings()

    with pytest.raises(ZeroDivisionError), window.terminal.taken():
        raise ZeroDivisionError

    assert window.settings() == before
    written = window.written()
    assert written.index("\x1b[?1049h") < written.index("\x1b[?1049l"), "back from the alternate screen"
    assert written.index("\x1b[?25l") < written.index("\x1b[?25h"), "with a cursor"


def test_terminal_without_job_control_counts_as_the_foreground(window: Window) -> None:
    assert window.terminal.is_in_foreground


def test_second_take_keeps_original_settings(window: Window) -> None:
    """After SIGCONT the terminal is taken again, because the shell may have changed its settings."""
    before = window.settings()
    window.terminal.take()
    window.terminal.take()

    window.terminal.restore()

    assert window.settings() == before


def test_frame_overwrites_the_previous_frame_without_clearing_or_scrolling(window: Window) -> None:
    termios.tcsetwinsize(window.program, (2, 10))
    with window.terminal.taken():
        window.terminal.draw("first\nsecond")
        window.written()

        window.terminal.draw("changed")

        assert window.written() == f"\x1b[H{'changed':10}\r\n{'':10}"


async def test_single_escape_is_returned_as_key(window: Window) -> None:
    with window.terminal.taken():
        os.write(window.person, b"\x1b")
        with trio.fail_after(5):
            assert await window.terminal.read_keys() == []
            assert await window.terminal.read_keys() == ["esc"]
        os.write(window.person, b"\x1b[Aq")
        assert await window.terminal.read_keys() == ["up", "q"]


async def test_closed_terminal_ends_input() -> None:
    person, program = pty.openpty()
    terminal = Terminal(Console(), program)
    os.close(person)

    with trio.fail_after(5):
        assert await terminal.read_keys() is None

    os.close(program)
