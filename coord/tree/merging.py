"""Merge the contributions of members into the tree (`coord.crdt`).

Merging takes one log entry for all znodes of a contribution, so these are merged in one step. What cannot be merged is
dropped: znodes of a subtree whose policy has changed since.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec.structs import replace

from coord.crdt.contribution import Contribution, ContributionId, Known, number_of, without_duplicates
from coord.crdt.entries import ENTRY_OF, Entry
from coord.tree.outcomes import MAX_TOLD, STEP, Steps
from coord.tree.tree import Tree
from coord.tree.watches import Watches
from coord.tree.znode import Znode, wrap32
from coord_protocol.paths import is_valid_path, parent_of

MAX_WRITERS: Final = 1000
"""Number of processes whose last contribution is remembered. Those of earlier processes are not merged any more."""


@dataclass(slots=True)
class Departures:
    """What the leader knows of the members that a change removes, identified by the change's index. Not replicated."""

    merged: dict[int, int] = field(default_factory=dict)
    """Members that accept no more writes to merged znodes, and have nothing left to merge."""


class Merging:
    """Replicated state that tells which contributions are merged."""

    def __init__(self) -> None:
        self.numbers: dict[str, int] = {}
        """Number of the last merged contribution by writer; the writer that was merged last comes last."""
        self.forgotten = 0
        """Highest incarnation among the processes that are not remembered."""
        self.known = Known()
        self.on_merge: Callable[[ContributionId], bool] = lambda id_: False
        """Called before a contribution is merged. Returns whether this member has already shown its clients all of it,
        so that no watch has to fire. Not replicated."""

    def has(self, id_: ContributionId) -> bool:
        """Return whether a contribution is merged, or cannot be merged any more."""
        last = self.numbers.get(id_.writer)
        return id_.incarnation <= self.forgotten if last is None else id_.number <= last

    def last_incarnation(self, member: int) -> int:
        """Return the highest incarnation of a member for which `has` can be true; 0 if there is none."""
        writers = [writer.split(".") for writer in self.numbers]
        return max([self.forgotten, *(int(incarnation) for one, incarnation in writers if int(one) == member)])

    def contains(self, writer: str, serial: int) -> bool:
        """Return whether the writes of `writer` up to this serial number are merged."""
        return number_of(serial) <= self.numbers.get(writer, 0)

    def merge(self, tree: Tree, watches: Watches, contribution: Contribution, zxid: int, wall_ms: int) -> Steps:
        """Merge a contribution, with pauses."""
        id_ = contribution.id
        if self.has(id_):
            return None
        self.numbers.pop(id_.writer, None)
        self.numbers[id_.writer] = id_.number
        if len(self.numbers) > MAX_WRITERS:
            writer = next(iter(self.numbers))
            del self.numbers[writer]
            self.forgotten = max(self.forgotten, int(writer.partition(".")[2]))
        is_shown = self.on_merge(id_)
        entries = without_duplicates(contribution, self.known)
        policies = tree.policies
        for count, (path, entry) in enumerate(entries.items(), 1):
            type_ = policies.type_of(path) if policies is not None else None
            if type_ is not None and ENTRY_OF[type_] is type(entry) and is_valid_path(path):
                is_news = not is_shown or entry is not contribution.entries[path]
                self._merge(tree, watches if is_news else None, path, entry, zxid, wall_ms)
            if count % STEP == 0 or watches.told > MAX_TOLD:
                yield from watches.tell_rest()
        return None

    def _merge(self, tree: Tree, watches: Watches | None, path: str, entry: Entry, zxid: int, wall_ms: int) -> None:
        if path not in tree.znodes:
            _create(tree, watches, path, zxid, wall_ms)
        old = tree.znodes[path]
        version = wrap32(old.version + entry.writes)
        data = entry.merge(old.data, self.contains)
        znode = tree.znodes[path] = replace(old, data=data, mzxid=zxid, mtime_ms=wall_ms, version=version, body=None)
        tree.changed(path, old, znode)
        if watches is not None and watches.connections:
            watches.fire_data_changed(path, zxid, znode.acl)

    def encode(self) -> bytes:
        """Encode the replicated state for snapshots and digests."""
        return _encode((self.numbers, self.forgotten, self.known.table))

    def restore(self, encoded: bytes) -> None:
        """Take over the state from a snapshot."""
        self.numbers, self.forgotten, self.known.table = _decode(encoded)


def _create(tree: Tree, watches: Watches | None, path: str, zxid: int, wall_ms: int) -> None:
    """Create a znode and its missing parents, with the ACL of the subtree."""
    parent_path = parent_of(path)
    if parent_path not in tree.znodes:
        _create(tree, watches, parent_path, zxid, wall_ms)
    parent = tree.znodes[parent_path]
    znode = Znode(b"", parent.acl, zxid, zxid, zxid, wall_ms, wall_ms, -1, 0, 0, 0, 0, None, 0, 0)
    tree.add(path, znode, parent_path, parent, zxid)
    if watches is not None and watches.connections:
        watches.fire_created(path, parent_path, zxid, znode.acl, parent.acl)


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[dict[str, int], int, dict[bytes, list[int]]]).decode
