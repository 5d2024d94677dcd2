r"""The *default flags*, by which the writer of a JSON value tells other releases which fields they may ignore.

A release that lacks a field cannot know the field's default, so the writer says which fields have only their defaults.
The flags are white space after the JSON text, which every JSON parser skips:

    {"amount":500,"currency":"JPY"}     followed by " \t\t \t\t"
    {"amount":500,"currency":"EUR"}     followed by " \t\t \t\t", " " and " \t"

After a fixed start, there is one flag for each key of each object, in the order of the text. A space and a tab
say that the key has its default, and the keys inside its value then have no flags. A space alone says that the key is
*needed*: a reader that ignores it acts on another value than was written. The keys after the last flag are needed too.

Data without default flags, such as that of another language, has no needed keys.
"""

from codecs import BOM_UTF8
from collections.abc import Sequence
from typing import Final

_START: Final = b" \t\t \t\t"
_DEFAULT: Final = b" \t"
_NEEDED: Final = b" "
_JSON_STARTS: Final = (b"{", b"[")


def add_default_flags(data: bytes, flags: Sequence[bool]) -> bytes:
    """Return a JSON object or array with default flags. `flags` says for each key whether it has its default."""
    encoded = b"".join([_DEFAULT if is_default else _NEEDED for is_default in flags])
    return data + _START + encoded.rstrip(_NEEDED)


def strip_default_flags(data: bytes) -> bytes:
    r"""Return `data` without its default flags. Any other data is returned unchanged.

    >>> strip_default_flags(add_default_flags(b'{"a":1}', [True])), strip_default_flags(b'{"a":1} \t')
    (b'{"a":1}', b'{"a":1} \t')
    """
    if not data.endswith(b"\t") or not data.startswith(_JSON_STARTS):
        return data
    text, start, flags = data.rpartition(_START)
    if not start or flags.replace(_DEFAULT, b"").strip(_NEEDED):
        return data
    return text


def read_default_flags(data: bytes) -> list[bool] | None:
    """Return the flags of `data`, up to the last key that has its default; None if their fixed start is missing.

    A copy keeps its flags if an editor or `echo` has added a byte order mark or a final line break.

    >>> read_default_flags(add_default_flags(b'{"a":1,"b":2,"c":3}', [False, True, False]))
    [False, True]
    >>> read_default_flags(b'{"a":1}') is None
    True
    """
    data = data.removeprefix(BOM_UTF8).rstrip(b"\r\n")
    suffix = data[len(strip_default_flags(data)) :]
    if not suffix:
        return None
    _, *flags = suffix.removeprefix(_START).split(_NEEDED)
    return [bool(tab) for tab in flags]
