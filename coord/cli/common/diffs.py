"""The differences between two values of a znode, as lines for users."""

from collections.abc import Iterator
from difflib import unified_diff
from itertools import islice


def diff_lines(old: bytes, new: bytes) -> Iterator[str]:
    r"""Yield the changed lines of a text with their context, or the sizes of binary data. Nothing is escaped.

    >>> list(diff_lines(b"a\nb", b"a\nc")), list(diff_lines(b"", b"\xff"))
    ([' a', '-b', '+c'], ['binary data: 0 bytes -> 1 bytes'])
    """
    if old == new:
        return
    try:
        old_lines, new_lines = (data.decode().split("\n") if data else [] for data in (old, new))
    except UnicodeDecodeError:
        yield f"binary data: {len(old):,} bytes -> {len(new):,} bytes"
        return
    for line in islice(unified_diff(old_lines, new_lines), 3, None):  # the first three lines are headers
        yield "..." if line.startswith("@@") else line
