"""The differences between two values of a znode, as lines for users."""

from collections.abc import Iterator
from difflib import Match, SequenceMatcher
from itertools import accumulate, islice
from typing import Final

from coord.admin import PastChange, PastZnode
from coord.cli.common.formatting import quantity
from coord_client import EventType
from coord_protocol.default_flags import strip_default_flags

MAX_COMPARISONS: Final = 1_000_000
"""Limit for line comparisons in one diff (about 0.2 s). Beyond it, whole blocks are shown as removed and added."""


class _BoundedMatcher(SequenceMatcher[str]):
    """A matcher that limits its work, because difflib takes cubic time for texts with repeated lines."""

    def __init__(self, old: list[str], new: list[str]) -> None:
        super().__init__(None, old, new)
        positions: dict[str, list[int]] = self.b2j  # type: ignore[attr-defined]  # documented, but not in the stubs
        line_costs = [1 + len(positions.get(line, ())) for line in old]
        self._costs = [0, *accumulate(line_costs)]
        """Comparisons that a search needs for the lines of `old` before each index."""
        self._comparisons_left = MAX_COMPARISONS

    def find_longest_match(self, alo: int = 0, ahi: int | None = None, blo: int = 0, bhi: int | None = None) -> Match:
        total_cost = self._costs[-1] if ahi is None else self._costs[ahi]
        cost = total_cost - self._costs[alo]
        if cost > self._comparisons_left:
            return Match(alo, blo, size=0)  # report that nothing matches, without searching
        self._comparisons_left -= cost
        return super().find_longest_match(alo, ahi, blo, bhi)


def format_diff(change: PastChange, max_bytes: int, max_lines: int) -> Iterator[str]:
    """Yield up to `max_lines` lines of a past change's diff. For a value above `max_bytes`, yield only the sizes."""
    if change.type is EventType.NONE:  # an ACL change has no data
        return

    old_size = change.old.stat.data_length if change.old else 0
    new_size = change.new.stat.data_length if change.new else 0
    sizes = f"{old_size:,} bytes -> {new_size:,} bytes"
    if any(znode and znode.is_data_dropped for znode in (change.old, change.new)):
        yield f"large data, no longer kept: {sizes}"
        return
    if max(old_size, new_size) > max_bytes:
        yield f"large data: {sizes}"
        return

    lines = diff_lines(_data_or_empty(change.old), _data_or_empty(change.new))
    yield from islice(lines, max_lines)
    omitted_count = sum(1 for _ in lines)
    if omitted_count:
        yield f"… {quantity(omitted_count, 'more line')}"


def _data_or_empty(znode: PastZnode | None) -> bytes:
    return strip_default_flags(znode.data) if znode and znode.data else b""


def diff_lines(old: bytes, new: bytes) -> Iterator[str]:
    r"""Yield the changed lines of a text with their context, or the sizes of binary data. Nothing is escaped.

    >>> list(diff_lines(b"a\nb", b"a\nc")), list(diff_lines(b"", b"\xff"))
    ([' a', '-b', '+c'], ['binary data: 0 bytes -> 1 bytes'])
    """
    if old == new:
        return
    try:
        old_lines = old.decode().split("\n") if old else []
        new_lines = new.decode().split("\n") if new else []
    except UnicodeDecodeError:
        yield f"binary data: {len(old):,} bytes -> {len(new):,} bytes"
        return

    hunks = _BoundedMatcher(old_lines, new_lines).get_grouped_opcodes()
    for index, hunk in enumerate(hunks):
        if index > 0:
            yield "..."
        for kind, old_start, old_end, new_start, new_end in hunk:
            if kind == "equal":
                yield from (f" {line}" for line in old_lines[old_start:old_end])
            else:
                yield from (f"-{line}" for line in old_lines[old_start:old_end])
                yield from (f"+{line}" for line in new_lines[new_start:new_end])
