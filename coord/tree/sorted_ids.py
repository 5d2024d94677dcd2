"""A sorted set of ids, so that a listing can continue after any id without a scan from the first id."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from operator import itemgetter
from typing import Final

CHUNK: Final = 1000
"""Maximum number of ids in a chunk. With a single list, removing 400,000 ids would take quadratic time."""

_last: Final = itemgetter(-1)


class SortedIds:
    """A set of ints that is stored as sorted chunks."""

    def __init__(self) -> None:
        self._chunks: list[list[int]] = []
        """Ids in ascending order. No chunk is empty."""

    def add(self, id_: int) -> None:
        chunks = self._chunks
        if not chunks:
            chunks.append([id_])
            return
        number = min(bisect_left(chunks, id_, key=_last), len(chunks) - 1)
        chunk = chunks[number]
        insort(chunk, id_)
        if len(chunk) > CHUNK:
            middle = len(chunk) // 2
            chunks[number : number + 1] = chunk[:middle], chunk[middle:]

    def remove(self, id_: int) -> None:
        number = bisect_left(self._chunks, id_, key=_last)
        chunk = self._chunks[number]
        removed = chunk.pop(bisect_left(chunk, id_))
        assert removed == id_, "only an id in the set is removed"
        if not chunk:
            del self._chunks[number]

    def after(self, id_: int) -> Iterator[int]:
        """Yield the ids that are higher than `id_`, in ascending order. The set must not change meanwhile."""
        for number in range(bisect_right(self._chunks, id_, key=_last), len(self._chunks)):
            chunk = self._chunks[number]
            yield from chunk[bisect_right(chunk, id_) :]
