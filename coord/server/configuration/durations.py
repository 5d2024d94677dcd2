"""The one parser for durations in flags, variables and the configuration file."""

import re
from typing import Final

from coord_protocol.printable import short_repr

UNITS: Final = {"us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400}
"""Seconds in each unit."""

MAX_DURATION: Final = 100 * 365 * UNITS["d"]  # longer durations overflow timers, and fields in milliseconds

MAX_QUANTITY_LENGTH: Final = 100
"""Maximum number of characters in a duration or a size. Parsing takes more than linear time."""

EXPECTED_DURATION: Final = "a number of seconds, or a duration such as 500ms, 30s, 5m, 1h30m or 7d"

_NUMBER: Final = r"(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:e[-+]?[0-9]+)?"
_PART: Final = re.compile(rf"({_NUMBER}) ?({'|'.join(sorted(UNITS, key=len, reverse=True))}) ?")


def quantity_text(value: object) -> str:
    """Return a duration or a size as text. Raises `ValueError` if the text is too long."""
    text = str(value).strip()
    if len(text) > MAX_QUANTITY_LENGTH:
        raise ValueError(f"{short_repr(value)}: expected at most {MAX_QUANTITY_LENGTH} characters")
    return text


def parse_duration(value: object) -> float:
    """Convert a number, or a string with units, to seconds. Raises `ValueError`, also for negative values and NaN.

    >>> parse_duration("500ms"), parse_duration("1h30m"), parse_duration("2.5"), parse_duration(3)
    (0.5, 5400.0, 2.5, 3.0)
    """
    text = quantity_text(value)
    if re.fullmatch(_NUMBER, text):
        seconds = float(text)
    elif text and not _PART.sub("", text):  # the text consists only of parts such as "1h" and "30m"
        seconds = round(sum(float(number) * UNITS[unit] for number, unit in _PART.findall(text)), 9)
    else:
        raise ValueError(f"{value!r}: expected {EXPECTED_DURATION}")

    if seconds > MAX_DURATION:
        raise ValueError(f"{value!r}: expected at most 100 years")
    return seconds
