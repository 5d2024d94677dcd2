"""The real terminal: draws with rich's `Live`, reads keys, and always restores the terminal's settings at the end.

Keys are read one by one and without echo (cbreak mode), while Ctrl-C and Ctrl-Z still send their signals. `Live` draws
on the alternate screen. It overwrites the previous frame in one write and never clears it, so nothing flickers.
"""

import math
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import trio
from rich.console import Console, ConsoleDimensions, RenderableType
from rich.live import Live

from coord.cli.tui.keys import Keys
from coord.platform.keyboard import open_keyboard

ESCAPE_DELAY: Final = 0.05  # seconds; bytes that arrive later after an escape do not belong to its sequence

# Terminals and rich disagree on the width of some characters, such as U+3164. If lines wrapped, a client's name could
# overwrite other lines or scroll the screen.
WRAP_OFF: Final = "\x1b[?7l"
WRAP_ON: Final = "\x1b[?7h"


class Terminal:
    """The user's terminal."""

    def __init__(self, console: Console, keyboard: int) -> None:
        """`console` writes to the terminal, and `keyboard` is the file descriptor from which keys are read."""
        self._console = console
        self._descriptor = keyboard
        self._keyboard = open_keyboard(keyboard)
        self._keys = Keys()
        # With `auto_refresh`, rich would draw from a thread of its own.
        self._live = Live(
            console=console, screen=True, auto_refresh=False, redirect_stdout=False, redirect_stderr=False
        )

    @contextmanager
    def taken(self) -> Iterator[None]:
        """Take the terminal for the duration of the block, and restore it at the end."""
        self.take()
        try:
            yield
        finally:
            self.restore()

    def take(self) -> None:
        """Set up the terminal. Call this again if another program may have changed its settings."""
        self._keyboard.take()
        self._live.start()
        self._write(WRAP_OFF)

    def restore(self) -> None:
        """Restore the terminal. Never raises, even if the terminal is gone."""
        with suppress(OSError):
            self._live.stop()
            self._write(WRAP_ON)
        self._keyboard.restore()

    @property
    def is_in_foreground(self) -> bool:
        """Whether the shell has given the terminal to this process. Only for Unix."""
        try:
            return os.tcgetpgrp(self._descriptor) == os.getpgrp()
        except OSError:
            return True  # it is not this process's controlling terminal, so there is no job control

    @property
    def size(self) -> ConsoleDimensions:
        """Current size of the window. rich would prefer the variables COLUMNS and LINES, which miss a resize."""
        width, height = self._keyboard.window()
        return ConsoleDimensions(width or 80, height or 24)  # a serial line reports 0

    def draw(self, screen: RenderableType) -> None:
        self._console.size = self.size
        self._live.update(screen, refresh=True)

    async def read_keys(self) -> list[str] | None:
        """Wait for keys, and return their names (see `coord.cli.tui.keys`), or None if the terminal is gone."""
        with trio.move_on_after(ESCAPE_DELAY if self._keys.is_waiting else math.inf):
            data = await self._keyboard.read()
            return self._keys.feed(data) if data else None
        return self._keys.flush()

    def _write(self, sequence: str) -> None:
        self._console.file.write(sequence)
        self._console.file.flush()
