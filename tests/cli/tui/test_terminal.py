"""Tests that the terminal is always restored, and that only changed lines are written."""

import os
import pty
import termios
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
import trio
from rich.console import Console

from coord.cli.tui.frame import Frame
from coord.cli.tui.terminal import WRAP_OFF, WRAP_ON, Terminal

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
        console = Console(file=output, force_terminal=True, color_system="standard", width=20, legacy_windows=False)
        yield Window(Terminal(console, program), program, person)
    os.close(person)
    os.close(program)


def lines(*texts: str) -> Frame:
    return Frame([[(text, "")] for text in texts], 20, len(texts))


def test_terminal_is_restored_after_exception(window: Window) -> None:
    before = window.settings()

    with pytest.raises(ZeroDivisionError), window.terminal.taken():
        raise ZeroDivisionError

    assert window.settings() == before
    written = window.written()
    assert written.index("\x1b[?1049h") < written.index("\x1b[?1049l"), "back from the alternate screen"
    assert written.index("\x1b[?25l") < written.index("\x1b[?25h"), "with a cursor"


def test_second_take_keeps_original_settings(window: Window) -> None:
    """After SIGCONT the terminal is taken again, because the shell may have changed its settings."""
    before = window.settings()
    window.terminal.take()
    window.terminal.take()

    window.terminal.restore()

    assert window.settings() == before


def test_only_changed_lines_are_written(window: Window) -> None:
    window.terminal.draw(lines("first", "second", "third"))
    window.written()

    window.terminal.draw(lines("first", "changed", "third"))

    assert window.written() == f"{WRAP_OFF}\x1b[2;1H{'changed':<20}{WRAP_ON}"


def test_all_lines_are_written_after_forget(window: Window) -> None:
    window.terminal.draw(lines("first", "second"))
    window.written()

    window.terminal.invalidate()
    window.terminal.draw(lines("first", "second"))

    assert "first" in window.written()


async def test_single_escape_is_returned_as_key(window: Window) -> None:
    with window.terminal.taken():
        os.write(window.person, b"\x1b")
        with trio.fail_after(5):
            assert await window.terminal.pressed() == []
            assert await window.terminal.pressed() == ["esc"]
        os.write(window.person, b"\x1b[Aq")
        assert await window.terminal.pressed() == ["up", "q"]


async def test_closed_terminal_ends_input() -> None:
    person, program = pty.openpty()
    terminal = Terminal(Console(), program)
    os.close(person)

    with trio.fail_after(5):
        assert await terminal.pressed() is None

    os.close(program)
