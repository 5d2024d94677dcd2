"""Make values from other clients and servers safe to show in terminals and logs.

Any client can choose the names of znodes, sessions and leases, and their data. These texts may contain control
sequences for a terminal (`\\x1b]0;…`), a newline that fakes a line in a log, or characters that change the writing
direction. Programs get such text unchanged; terminals, logs and messages get it through `printable`.
"""

from datetime import UTC, datetime
from typing import Final

_LAST_MS: Final = int(datetime(9999, 1, 1, tzinfo=UTC).timestamp()) * 1000
_KEPT_CHARACTERS: Final = 100  # at each end of a long value


def printable_time(milliseconds: int) -> datetime:
    """Return the time that is `milliseconds` after 1970, clamped to the range that can be shown.

    Only a wrong clock or a hostile server produces a time before 1970 or after the year 9998.

    >>> printable_time(1_700_000_000_123).isoformat(), printable_time(2**63 - 1).year, printable_time(-(2**63)).year
    ('2023-11-14T22:13:20.123000+00:00', 9999, 1970)
    """
    clamped_ms = min(max(milliseconds, 0), _LAST_MS)
    return datetime.fromtimestamp(clamped_ms / 1000, UTC)


def printable(text: str) -> str:
    r"""Return `text` with an escape for each character that is not printable, as Python and shells write it.

    >>> printable("worker é\x1b[2J\n\u202e")
    'worker é\\x1b[2J\\n\\u202e'
    """
    if text.isprintable():
        return text
    return "".join(map(_escape_unprintable, text))


def short_repr(value: object) -> str:
    """Return `repr(value)` for an error message, without the middle of a very long value.

    >>> short_repr("5x"), len(short_repr("5" * 30_000))
    ("'5x'", 201)
    """
    text = repr(value)
    return text if len(text) <= 2 * _KEPT_CHARACTERS else f"{text[:_KEPT_CHARACTERS]}…{text[-_KEPT_CHARACTERS:]}"


def _escape_unprintable(character: str) -> str:
    if character.isprintable():
        return character
    return character.encode("unicode_escape").decode()
