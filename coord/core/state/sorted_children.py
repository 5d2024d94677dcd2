"""The children of a znode in the order of their names or sequence numbers, for ranges. Not replicated.

A lock with 1,000 waiters reads a short range after each change. So a znode with many children gets an index when the
first range is requested, and the tree updates that index. Other znodes cost nothing.

The order of creation cannot replace the index. A migration, an import and a failed multi all change that order.

An index takes up to 130 bytes for each child, and a znode has at most two. The limit of the state does not count them.
"""

from collections.abc import Callable, Collection, Iterator
from typing import Annotated, Any, Final

from sortedcontainers import SortedKeyList

from coord.core.limits import Limit
from coord_protocol.extensions import ChildOrder
from coord_protocol.paths import SEQUENCE_DIGITS

MAX_UNINDEXED: Final[Annotated[int, Limit(smallest=1)]] = 64
"""Number of children that each request sorts anew. An index is dropped at half of this number."""

MAX_SORTED: Final[Annotated[int, Limit(smallest=1)]] = 1000
"""Number of children that one step adds to a new index: less than ten milliseconds."""


def _sequence_key(path: str) -> tuple[str, str]:
    signed = path[-SEQUENCE_DIGITS - 1 :]
    return signed if signed.startswith(("-1", "-2")) else signed[1:], path


_KEYS: Final[dict[ChildOrder, Callable[[str], Any]]] = {
    ChildOrder.NAME: str,
    ChildOrder.SEQUENCE: _sequence_key,
}


class SortedChildren:
    """The paths of one znode's children in one order. A long list is sorted in steps."""

    def __init__(self, order: ChildOrder, children: Collection[str]) -> None:
        self._key = _KEYS[order]
        self._sorted = SortedKeyList(key=self._key)
        self._unsorted = dict.fromkeys(children)

    def __len__(self) -> int:
        return len(self._sorted) + len(self._unsorted)

    def sort(self, limit: int) -> bool:
        """Sort up to `limit` more paths. Return whether all paths are sorted."""
        if unsorted := self._unsorted:
            self._sorted.update([unsorted.popitem()[0] for _ in range(min(limit, len(unsorted)))])
            if not unsorted:
                unsorted.clear()  # frees the table
        return not unsorted

    def add(self, path: str) -> None:
        self._sorted.add(path)

    def remove(self, path: str) -> None:
        if path in self._unsorted:
            del self._unsorted[path]
        else:
            self._sorted.remove(path)

    def paths_from(self, start: str | None, *, is_descending: bool) -> Iterator[str]:
        """Iterate from the place of the path `start` on, or from an end. The children must not change meanwhile."""
        assert not self._unsorted, "only a complete index is read"
        key = None if start is None else self._key(start)
        return self._sorted.irange_key(None, key, reverse=True) if is_descending else self._sorted.irange_key(key)


class ChildIndexes:
    """The indexes of all znodes."""

    def __init__(self) -> None:
        self.by_parent: dict[str, dict[ChildOrder, SortedChildren]] = {}

    def find(self, parent: str, children: Collection[str], order: ChildOrder) -> SortedChildren | None:
        """Return the sorted `children` of the znode `parent`; None if they need another call in a later step."""
        if len(children) <= MAX_UNINDEXED and order not in self.by_parent.get(parent, ()):
            few = SortedChildren(order, children)
            few.sort(len(children))
            return few
        indexes = self.by_parent.setdefault(parent, {})
        if order not in indexes:
            indexes[order] = SortedChildren(order, children)
        return indexes[order] if indexes[order].sort(MAX_SORTED) else None

    def on_added(self, parent: str, path: str) -> None:
        """Add a new child of a znode that has an index."""
        for index in self.by_parent[parent].values():
            index.add(path)

    def on_removed(self, parent: str, path: str) -> None:
        """Remove a child of a znode that has an index."""
        for index in self.by_parent[parent].values():
            index.remove(path)
            if len(index) <= MAX_UNINDEXED // 2:
                del self.by_parent[parent]
                return
