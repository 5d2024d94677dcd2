"""Number of znodes, bytes of data, and memory below every znode, without walking the tree.

`getAllChildrenNumber` and quotas need the size of a whole subtree. Counting takes time in proportion to the
subtree, and a client could request it thousands of times a second, or make all members do it while they apply the log.
The sizes are therefore maintained. A change is first recorded at the parent only, which is one addition. `propagate`
later adds all changes below the same parent to the ancestors at once: when a size is requested, or when more than
`MAX_PENDING_PARENTS` parents have changes.

Each znode with children has a sum, which holds a reference to the sum of the znode's parent, so adding to an ancestor
costs 50 ns, however long its path is.

The *memory* of a znode is its data plus its *overhead*: its path, its ACL, and a fixed amount. Quotas and the limit of
the state refuse writes by this figure, so it is computed in the same way on every member, not measured. The real memory
of a process for the znodes is at most twice this figure.
"""

from collections import defaultdict
from collections.abc import Mapping
from sys import getsizeof
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from coord.core.limits import Limit
from coord.core.state.untracked import untracked
from coord.core.state.znodes.acl import OPEN, Acl, count_acl_memory
from coord.core.state.znodes.znode import Znode
from coord_protocol.paths import parent_of

ZNODE_BYTES: Final = 600
"""Memory of a znode in bytes, without its path, data and ACL (measured)."""

# A sum holds the three numbers of a `Size` in one int, so that adding a change is one operation.
_BITS: Final = 48
_MASK: Final = (1 << _BITS) - 1
DATA_BYTE: Final = 1 << _BITS
ZNODE: Final = 1 << 2 * _BITS
"""A sum packs three counts into one integer, so that one addition updates all three: bytes of overhead in the lowest
bits, bytes of data in units of `DATA_BYTE`, and znodes in units of `ZNODE`."""

MAX_PENDING_PARENTS: Final[Annotated[int, Limit(smallest=1)]] = 200
"""Number of parents whose changes may wait for `propagate`: a millisecond of work at the greatest depth."""

_SPARSE_ENTRY_BYTES: Final = 128
"""Memory per entry above which `compact` rebuilds a dictionary. A dictionary without deleted entries needs less than
half as much."""


class _Sum(msgspec.Struct, gc=False):
    """Size of everything below one znode."""

    total: int
    above: _Sum | None
    """Sum of the parent; None for the root."""


class Size(NamedTuple):
    """Size of a set of znodes: their number, the length of their data, and the rest of their memory."""

    znodes: int
    data_bytes: int
    overhead_bytes: int

    @classmethod
    def unpack(cls, total: int) -> Size:
        """Return the three numbers that are packed into a sum of values of `measure_znode`."""
        return cls(total >> 2 * _BITS, total >> _BITS & _MASK, total & _MASK)


class Sizes:
    """The size of everything below each znode."""

    def __init__(self) -> None:
        self.pending: defaultdict[str, int] = defaultdict(int)
        """Changes of size by the path of the parent, in the format of `measure_znode`, that `propagate` has not yet
        added to the sums."""

        self._below: dict[str, _Sum] = untracked({})
        """Sums by path. Znodes without children have no sum."""

    @classmethod
    def of(cls, znodes: Mapping[str, Znode]) -> Sizes:
        """Compute the sizes of a whole tree."""
        sizes = cls()
        for path, znode in znodes.items():
            children = znode.children
            if children:
                sizes.pending[path] = sum([measure_znode(child, znodes[child]) for child in children])
        sizes.propagate()
        assert sizes.below("/").znodes == len(znodes) - 1, "each znode except the root has exactly one parent"
        return sizes

    def propagate_if_many(self) -> None:
        """Call `propagate` if more than `MAX_PENDING_PARENTS` parents have changes."""
        if len(self.pending) > MAX_PENDING_PARENTS:
            self.propagate()

    def propagate(self) -> None:
        """Add the recorded changes to all ancestors."""
        pending = self.pending
        self.pending = defaultdict(int)
        shrunk: list[str] = []
        for parent, change in pending.items():
            if change:
                ancestor: _Sum | None = self._ensure_sum(parent)
                if change < 0:
                    shrunk.append(parent)
                while ancestor is not None:
                    ancestor.total += change
                    ancestor = ancestor.above

        # Drop the sums of znodes that have no children left.
        for parent in shrunk:  # after all changes, because another change may have added children again
            assert self._below[parent].total >= 0, f"more was deleted below {parent} than was there"
            if not self._below[parent].total:
                del self._below[parent]

    def below(self, path: str) -> Size:
        """Return the size of all znodes below `path`, without `path` itself."""
        return Size.unpack(self.sum_below(path))

    def sum_below(self, path: str) -> int:
        """Return the same as `below`, as a sum of values of `measure_znode`."""
        if self.pending:
            self.propagate()
        found = self._below.get(path)
        return 0 if found is None else found.total

    def _ensure_sum(self, path: str) -> _Sum:
        """Return the sum of a znode. Create it if the znode had no children so far."""
        found = self._below.get(path)
        if found is None:
            above = None if path == "/" else self._ensure_sum(parent_of(path))
            found = self._below[path] = _Sum(0, above)
        return found


def measure_znode(path: str, znode: Znode) -> int:
    """Return the `Size` of one znode, packed into one int. Such values can be added; `Size.unpack` splits them."""
    return ZNODE + DATA_BYTE * len(znode.data or b"") + count_overhead(path, znode.acl)


def count_overhead(path: str, acl: Acl) -> int:
    """Return the memory of a znode without its data, in bytes."""
    # Outside ASCII, Python uses two bytes for each character, and caches up to three more when it encodes the path as
    # UTF-8.
    overhead = ZNODE_BYTES + (len(path) if path.isascii() else 5 * len(path))
    return overhead if acl is OPEN else overhead + count_acl_memory(acl)


def compact(table: dict[Any, Any]) -> None:
    """Rebuild a dictionary in place if deleted entries take most of its memory.

    Python does not shrink a dictionary when entries are deleted. A client could create and delete thousands of children
    below each of its znodes, and so use memory that no size counts.
    """
    if getsizeof(table) > _SPARSE_ENTRY_BYTES * (len(table) + 2):
        entries = table.copy()
        table.clear()
        table.update(entries)
