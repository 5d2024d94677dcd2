"""Converts the bytes from a terminal into keys. A printable character is its own key, other keys have names.

Escape is both a key and the start of other keys' sequences. The rest of a sequence nearly always arrives in the same
read. If a read ends with Escape, the caller must wait a moment, and then call `flush`.
"""

import codecs
import re
from typing import Final

NAMES: Final = {
    "\x1b[A": "up",
    "\x1b[B": "down",
    "\x1b[C": "right",
    "\x1b[D": "left",
    "\x1bOA": "up",
    "\x1bOB": "down",
    "\x1bOC": "right",
    "\x1bOD": "left",
    "\x1b[H": "home",
    "\x1b[F": "end",
    "\x1bOH": "home",
    "\x1bOF": "end",
    "\x1b[1~": "home",
    "\x1b[4~": "end",
    "\x1b[7~": "home",
    "\x1b[8~": "end",
    "\x1b[5~": "page-up",
    "\x1b[6~": "page-down",
    "\t": "tab",
    "\r": "enter",
    "\n": "enter",
    "\x7f": "backspace",
    "\x08": "backspace",
    "\x15": "erase",
    "\x1b": "esc",
}

# A complete sequence: O and one character, or [ with parameters and a final byte (ECMA-48, section 5.4).
_match_sequence = re.compile(r"\x1b(?:O[ -~]|\[[0-?]*[ -/]*[@-~])").match
_is_incomplete_sequence = re.compile(r"\x1b(?:O|\[[0-?]*[ -/]*)?$").match


class Keys:
    """Incremental decoder from terminal input to keys. It keeps the bytes of an incomplete key until the rest
    arrives."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._rest = ""

    @property
    def is_waiting(self) -> bool:
        """Whether there is an incomplete sequence."""
        return bool(self._rest)

    def feed(self, data: bytes) -> list[str]:
        """Return the keys that are complete. Sequences without a name are ignored.

        >>> Keys().feed(b"j\\x1b[B\\r")
        ['j', 'down', 'enter']
        """
        text = self._rest + self._decoder.decode(data)
        self._rest = ""
        keys: list[str] = []
        while text:
            whole = _match_sequence(text)
            if whole is None and _is_incomplete_sequence(text):
                self._rest = text
                break
            piece = whole[0] if whole is not None else text[0]
            text = text[len(piece) :]
            if piece in NAMES:
                keys.append(NAMES[piece])
            elif piece.isprintable():
                keys.append(piece)
        return keys

    def flush(self) -> list[str]:
        """Return the characters of an incomplete sequence as single keys. Call this when no more bytes have arrived in
        time.

        This is how a lone Escape becomes the key "esc".
        """
        rest = self._rest
        self._rest = ""
        return [NAMES.get(character, character) for character in rest]
