"""Single keys from a terminal, without echo. Ctrl-C and Ctrl-Z still send their signals."""

import os
import re
import sys
from contextlib import suppress
from typing import Any, Final, Protocol

import trio

from coord.platform import IS_UNIX, optional_module

READ_BYTES: Final = 1024
POLL_INTERVAL: Final = 0.02  # seconds; trio cannot wait for a key on Windows

_SEQUENCES: Final = {
    b"H": b"\x1b[A", b"P": b"\x1b[B", b"M": b"\x1b[C", b"K": b"\x1b[D",  # up, down, right, left
    b"G": b"\x1b[H", b"O": b"\x1b[F", b"I": b"\x1b[5~", b"Q": b"\x1b[6~",  # home, end, page up, page down
}  # fmt: skip
"""The escape sequence of each key that Windows reports as a prefix and a scan code."""

_SCAN_CODE: Final = re.compile(rb"\x00(.)|\xe0([G-S])", re.DOTALL)

_msvcrt: Final = optional_module("msvcrt")
_termios: Final = optional_module("termios")
_tty: Final = optional_module("tty")


class Keyboard(Protocol):
    def take(self) -> None:
        """Set up the terminal. Can be called again if another program may have changed its settings."""
        ...

    def restore(self) -> None:
        """Undo `take`. Never raises, even if the terminal is gone."""
        ...

    def window(self) -> os.terminal_size: ...

    async def read(self) -> bytes:
        """Wait for keys, and return them as UTF-8 and escape sequences; empty if the terminal is gone."""
        ...


def open_keyboard(descriptor: int) -> Keyboard:
    return _UnixKeyboard(descriptor) if IS_UNIX else _WindowsKeyboard(descriptor)


class _UnixKeyboard:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._settings: list[Any] | None = None
        """The terminal's original settings; None while the terminal is not taken."""

    def take(self) -> None:
        if self._settings is None:
            self._settings = _termios.tcgetattr(self._descriptor)
        _tty.setcbreak(self._descriptor)

    def restore(self) -> None:
        settings = self._settings
        self._settings = None
        if settings is not None:
            with suppress(OSError, _termios.error):
                _termios.tcsetattr(self._descriptor, _termios.TCSADRAIN, settings)

    def window(self) -> os.terminal_size:
        return os.get_terminal_size(self._descriptor)

    async def read(self) -> bytes:
        await trio.lowlevel.wait_readable(self._descriptor)
        try:
            return os.read(self._descriptor, READ_BYTES)
        except OSError:
            return b""


class _WindowsKeyboard:
    def __init__(self, descriptor: int) -> None:
        self._encoding = os.device_encoding(descriptor) or "ascii"

    def take(self) -> None:
        """Do nothing: a console shows keys only while a program reads a line."""

    restore = take

    def window(self) -> os.terminal_size:
        return os.get_terminal_size(sys.stdout.fileno())  # the console's input has no size

    async def read(self) -> bytes:
        keys = b""
        while not keys:
            await trio.sleep(POLL_INTERVAL)
            while _msvcrt.kbhit():
                keys += _msvcrt.getch()
            keys = _SCAN_CODE.sub(lambda found: _SEQUENCES.get(found[1] or found[2], b""), keys)
        return keys.decode(self._encoding, "replace").encode()
