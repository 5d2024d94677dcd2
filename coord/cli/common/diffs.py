"""The differences between two values of a znode, as lines for users."""

from collections.abc import Iterator
from difflib import Match, SequenceMatcher
from itertools import accumulate, islice
from typing import Final

from coord.admin import PastChange
from coord_client import EventType

MAX_COMPARISONS: Final = 1_000_000
"""Comparisons of lines in one diff: about 0.2 s. The parts that remain are shown as removed and added as a whole."""


class _BoundedMatcher(SequenceMatcher[str]):
    """A matcher with a limit of work. difflib's time is cubic for texts with repeated lines."""

    def __init__(self, old: list[str], new: list[str]) -> None:
        super().__init__(None, old, new)
        places: dict[str, list[int]] = self.b2j  # type: ignore[attr-defined]  # documented, but not in the stubs
        self._costs = [0, *accumulate(1 + len(places.get(line, ())) for line in old)]
        """Comparisons that a search needs for the lines of `old` before each index."""
        self._left = MAX_COMPARISONS

    def find_longest_match(self, alo: int = 0, ahi: int | None = None, blo: int = 0, bhi: int | None = None) -> Match:
        cost = self._costs[-1 if ahi is None else ahi] - self._costs[alo]
        if cost > self._left:
            return Match(alo, blo, 0)
        self._left -= cost
        return super().find_longest_match(alo, ahi, blo, bhi)


def differences(change: PastChange, max_bytes: int, max_lines: int) -> Iterator[str]:
    """Yield the lines that show how a past change has changed the data. Longer values get only their sizes."""
    if change.type is EventType.NONE:
        return
    versions = change.old, change.new
    old_size, new_size = (znode.stat.data_length if znode else 0 for znode in versions)
    is_dropped = any(znode and znode.is_data_dropped for znode in versions)
    if is_dropped or max(old_size, new_size) > max_bytes:
        yield f"large data{', no longer kept' if is_dropped else ''}: {old_size:,} bytes -> {new_size:,} bytes"
        return
    lines = diff_lines(*(znode.data if znode and znode.data else b"" for znode in versions))
    yield from islice(lines, max_lines)
    if more := sum(1 for _ in lines):
        yield f"… {more:,} more lines"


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
    for number, group in enumerate(_BoundedMatcher(old_lines, new_lines).get_grouped_opcodes()):
        if number:
            yield "..."
        for kind, old_start, old_end, new_start, new_end in group:
            yield from (f"{' ' if kind == 'equal' else '-'}{line}" for line in old_lines[old_start:old_end])
            if kind != "equal":
                yield from (f"+{line}" for line in new_lines[new_start:new_end])
