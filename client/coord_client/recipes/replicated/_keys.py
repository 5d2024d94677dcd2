"""Converts the keys of records to the names of znodes, and back. Any `str` is a valid key."""

import re
from typing import Final
from urllib.parse import unquote_to_bytes

from coord_protocol.paths import is_valid_path

_is_plain: Final = re.compile(r"[-\w:@][-\w:@.]*", re.ASCII).fullmatch
"""Fast path for typical keys. Checking each character with `is_valid_path` takes 1 µs per character."""


def escape(key: str) -> str:
    """Convert a key to a znode name: percent-encode, as UTF-8, the characters that a znode name cannot contain.

    These are `/`, the characters that `coord_protocol.paths` lists, `%` itself, and the dots of "." and "..". The empty
    key becomes a single `%`.

    >>> escape("mail/hour"), escape("100 %"), escape("grün"), escape(".."), escape("")
    ('mail%2Fhour', '100 %25', 'grün', '%2E%2E', '%')
    """
    if _is_plain(key):
        return key
    if not key:
        return "%"
    if key in {".", ".."}:
        return key.replace(".", "%2E")
    return "".join(character if _is_allowed_in_name(character) else _percent_encode(character) for character in key)


def _is_allowed_in_name(character: str) -> bool:
    return character == "." or (character != "%" and is_valid_path(f"/{character}"))


def _percent_encode(character: str) -> str:
    return "".join(f"%{byte:02X}" for byte in character.encode("utf-8", "surrogatepass"))


def unescape(name: str) -> str | None:
    """Convert a valid znode name back to its key. Return None if `escape` never produces this name.

    >>> unescape("mail%2Fhour"), unescape("%"), unescape("mail%2fhour"), unescape("%zz")
    ('mail/hour', '', None, None)
    """
    if "%" not in name:
        return name
    if name == "%":
        return ""
    try:
        key = unquote_to_bytes(name).decode("utf-8", "surrogatepass")
    except UnicodeDecodeError:
        return None
    return key if escape(key) == name else None
