"""The free items and the delays of all queues (`coord_protocol.queues`). Derived from the tree.

A claim must find the first free item without looking at the items that are held or delayed, and a delay must end at
the same log entry on every member. So the tree updates this index with each change of an item or of an item's child.
"""

from collections import Counter
from collections.abc import Mapping

from sortedcontainers import SortedList

from coord.core.state.sessions.leases import NEVER_MS
from coord.core.state.znodes.znode import Znode
from coord_protocol.paths import SEQUENCE_DIGITS, parent_of, split
from coord_protocol.queues import DELAY, ERROR, is_item_name

_Place = tuple[int, int, str, bool]
"""Place of a free item: its priority, the zxid from which it waits, its path, and whether it has no attempt yet."""

_PRIORITY = slice(-SEQUENCE_DIGITS - 4, -SEQUENCE_DIGITS - 1)


def priority_of(item: str) -> int:
    """Return the priority in the path of an item.

    >>> priority_of("/jobs/items/item-050-0000000007")
    50
    """
    return int(item[_PRIORITY])


class QueueIndex:
    """The free items of each directory in the order of their claims, and the delays in the order of their ends."""

    def __init__(self) -> None:
        self._free: dict[tuple[str, bool], SortedList[_Place]] = {}
        """Free items by their directory, and by whether they have no attempt yet. No list is empty."""
        self._places: dict[str, _Place] = {}
        self._delays: SortedList[tuple[int, str]] = SortedList()
        self._delay_ends: dict[str, int] = {}
        """End of each delay by its path, so that a changed or deleted delay can be found in `_delays`."""

        self.next_end_ms = NEVER_MS
        """End of the first delay, by the lease clock."""

        self.freed: Counter[str] = Counter()
        """Number of items in each directory that became free in the latest entry batch."""

    def first_free(self, directory: str, *, only_new: bool = False) -> str | None:
        """Return the path of the item that the next claim gets, or None. `only_new`: see `ClaimRequest`."""
        lists = self._free.get((directory, True)), None if only_new else self._free.get((directory, False))
        firsts = [free[0] for free in lists if free is not None]
        return min(firsts)[2] if firsts else None

    def count_free(self, directory: str) -> int:
        return len(self._free.get((directory, True), ())) + len(self._free.get((directory, False), ()))

    def first_ended_delay(self, clock_ms: int) -> str | None:
        """Return the path of the delay that has ended first, or None if no delay has ended."""
        return self._delays[0][1] if self.next_end_ms < clock_ms else None

    def update(self, znodes: Mapping[str, Znode], path: str) -> None:
        """Update the index after the znode `path` was created, deleted or loaded, or its TTL was renewed."""
        for each in path, parent_of(path):
            parent, name = split(each)
            if is_item_name(name):
                self._update_item(znodes, parent, each)
            elif name == DELAY and is_item_name(split(parent)[1]):
                self._update_delay(each, znodes.get(each))

    def _update_item(self, znodes: Mapping[str, Znode], directory: str, path: str) -> None:
        old, new = self._places.get(path), _place_of(znodes, path)
        if old == new:
            return
        if old is not None:
            del self._places[path]
            free = self._free[directory, old[3]]
            free.remove(old)
            if not free:
                del self._free[directory, old[3]]
        if new is not None:
            self._places[path] = new
            if (directory, new[3]) not in self._free:
                self._free[directory, new[3]] = SortedList()
            self._free[directory, new[3]].add(new)
            self.freed[directory] += 1

    def _update_delay(self, path: str, znode: Znode | None) -> None:
        if (old_ms := self._delay_ends.pop(path, None)) is not None:
            self._delays.remove((old_ms, path))
        if znode is not None and znode.expiry > 0 and not znode.child_count:
            end_ms = self._delay_ends[path] = znode.renewed_ms + znode.expiry
            self._delays.add((end_ms, path))
        self.next_end_ms = self._delays[0][0] if self._delays else NEVER_MS


def _place_of(znodes: Mapping[str, Znode], path: str) -> _Place | None:
    """Return the place of an item, or None if the item is not free. An ephemeral znode cannot have a claim."""
    item = znodes.get(path)
    if item is None or item.owner:
        return None
    if item.child_count:
        delay = znodes.get(f"{path}/{DELAY}")
        has_ended = delay is not None and delay.expiry <= 0  # an import creates a delay without its TTL
        if item.child_count > has_ended + (f"{path}/{ERROR}" in znodes):
            return None
    return priority_of(path), item.czxid if item.attempts < 2 else item.pzxid, path, not item.attempts
