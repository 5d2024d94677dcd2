"""The children of a znode in the order of their names, for readChildren. Not replicated.

A client reads a long list in many pages, so a znode with many children gets an index when the first page is
requested, and the tree updates that index. Other znodes cost nothing.

The order of creation cannot replace the index. A migration, an import and a failed multi all change that order.

An index takes up to 130 bytes for each child. The limit of the state does not count it.
"""

from collections.abc import Collection, Iterator
from typing import Annotated, Final

from sortedcontainers import SortedList

from coord.core.limits import Limit

MAX_UNINDEXED: Final[Annotated[int, Limit(smallest=1)]] = 64
"""A znode with at most this many children has no index, because each request can sort them quickly. An index is dropped
only at half of this number, so that it is not built again after each change."""

MAX_SORTED: Final[Annotated[int, Limit(smallest=1)]] = 1000
"""Number of children that one step adds to a new index: less than ten milliseconds."""


class SortedChildren:
    """The paths of one znode's children in ascending order. A long list is sorted in steps."""

    def __init__(self, children: Collection[str]) -> None:
        self._sorted: SortedList[str] = SortedList()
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

    def paths_before(self, end: str | None) -> Iterator[str]:
        """Iterate downwards over the paths below `end`, or over all paths. The children must not change meanwhile."""
        assert not self._unsorted, "only a complete index is read"
        return self._sorted.irange(None, end, inclusive=(True, False), reverse=True)


class ChildIndexes:
    """The indexes of all znodes."""

    def __init__(self) -> None:
        self.by_parent: dict[str, SortedChildren] = {}

    def find(self, parent: str, children: Collection[str]) -> SortedChildren | None:
        """Return the sorted `children` of the znode `parent`.

        For a znode with many children, each call builds a part of its index, and returns None until the index is
        complete.
        """
        if (index := self.by_parent.get(parent)) is None:
            index = SortedChildren(children)
            if len(children) <= MAX_UNINDEXED:
                index.sort(len(children))
                return index
            self.by_parent[parent] = index
        return index if index.sort(MAX_SORTED) else None

    def is_sorted(self, parent: str) -> bool:
        """Return whether the znode `parent` has a complete index."""
        return parent in self.by_parent and self.by_parent[parent].sort(0)

    def on_added(self, parent: str, path: str) -> None:
        """Add a new child of a znode that has an index."""
        self.by_parent[parent].add(path)

    def on_removed(self, parent: str, path: str) -> None:
        """Remove a child of a znode that has an index."""
        index = self.by_parent[parent]
        index.remove(path)
        if len(index) <= MAX_UNINDEXED // 2:
            del self.by_parent[parent]
