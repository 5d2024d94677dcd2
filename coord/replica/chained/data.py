"""Data of the chain on one member: a state machine of its own, which applies the same commands as the main one."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from coord.chain.messages import Update
from coord.raft import MalformedMessage
from coord.raft.types import EntryBatch, Index, Term
from coord.tree import commands
from coord.tree.acl import OPEN, SUPER
from coord.tree.leases import Lease
from coord.tree.levels import NewerLevel
from coord.tree.machine import Machine, OnOutcome, Origin
from coord.tree.outcomes import MAX_TOLD
from coord.tree.snapshots import DamagedState, Loader, freeze
from coord.tree.watches import Watches
from coord.tree.znode import Znode
from coord_protocol.paths import parent_of

SESSION: Final = 1
"""Id and epoch of the only session. Servers check the ACLs before a write enters the chain."""

FOR_EVER_MS: Final = 1 << 50

MAX_BYTES: Final = 2 * 1024 * 1024
"""Limit for paths and data in chained subtrees: a new member of the chain gets everything in one message."""

ZNODE_BYTES: Final = 256
"""What a znode counts for without its data: path and numbers."""

MIN_STORED_BYTES: Final = 64 * 1024
"""Bytes of updates after which the whole data is stored again, unless it is larger."""

_STATE: Final = b"cs"
_COMPLETE: Final = b"cc"
_UPDATE: Final = b"cu%020d"
"""Key of an update, with its last index."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_state: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_update: Final = msgspec.msgpack.Decoder(Update).decode


class ChainData:
    """`copy` and `replace` are for `coord.chain.member`."""

    def __init__(self, watches: Watches, values: dict[bytes, bytes], is_chained: Callable[[str], bool]) -> None:
        """`values`: what the member's disk contains. `is_chained`: whether a path is in a chained subtree."""
        self._is_chained = is_chained
        self._watches = watches
        self.machine = Machine(watches)
        self.machine.leases.add(Lease(SESSION, FOR_EVER_MS, epoch=SESSION, identities=(SUPER,)), 0)
        self.complete_in = int(values.get(_COMPLETE, b"0"))  # version 0 has no data
        self._stored_bytes = self._bytes = 0
        """Size of the stored data, and of the updates since."""
        self.changes: dict[bytes, bytes] = {}
        """Values to store."""
        if state := values.get(_STATE):
            self._load(state)
        updates = [_decode_update(value) for key, value in sorted(values.items()) if key.startswith(b"cu")]
        self.updates = [update for update in updates if update.last > self.applied]
        """Updates on the disk that are not in the data."""

    @property
    def applied(self) -> int:
        return self.machine.applied_index

    @property
    def size(self) -> int:
        """Return the number of bytes that count for `MAX_BYTES`."""
        size = self.machine.tree.sizes.below("/")
        return size.data_bytes + ZNODE_BYTES * size.znodes

    def apply(self, update: Update, origin: Origin, on_outcome: OnOutcome) -> None:
        """Apply a committed update. `on_outcome` is called for the commands of `origin`."""
        machine = self.machine
        machine.applied_index = update.number - 1
        for root in update.write.roots:
            self._create(root, update)
        data = commands.batch_data(0, update.wall_ms, [update.write.block])
        count = update.last - update.number + 1
        machine.apply(EntryBatch(Index(update.number), count, Term(1), data), origin, on_outcome)
        self._tell_rest()

    def _tell_rest(self) -> None:
        if self._watches.told > MAX_TOLD:
            for _ in self._watches.tell_rest():
                pass

    def _create(self, path: str, update: Update) -> None:
        """Create the root of a subtree, and its parents."""
        tree, parent_path = self.machine.tree, parent_of(path)
        if path in tree.znodes:
            return
        self._create(parent_path, update)
        number, wall_ms = update.number, update.wall_ms
        znode = Znode(b"", OPEN, number, number, number, wall_ms, wall_ms, 0, 0, 0, 0, 0, None, 0, 0)
        tree.add(path, znode, parent_path, tree.znodes[parent_path], number)

    # Copies.

    def copy(self) -> bytes:
        frozen, pieces = freeze(self.machine), []
        while (piece := frozen.next_piece(1 << 20, 1 << 20)) is not None:
            pieces.append(piece)
        return _encode(pieces)

    def replace(self, state: bytes) -> None:
        before = self.machine.znodes
        try:
            self._load(state)
        except (DamagedState, NewerLevel, msgspec.MsgspecError) as error:
            raise MalformedMessage(f"a copy of the chain's data: {error}") from error
        self._store(state, [])
        if self._watches.connections:
            self._fire_differences(before, self.machine.znodes)

    def _fire_differences(self, before: dict[str, Znode], after: dict[str, Znode]) -> None:
        """Fire watches for the writes that a copy contains: deletions first, then the others in their order.

        The ACLs given here do not count: `Tree.acl_of` replaces them by that of the subtree.
        """
        for path in sorted(before, reverse=True):
            if self._is_chained(path) and (path not in after or after[path].czxid != before[path].czxid):
                self._watches.fire_deleted(path, parent_of(path), self.applied, OPEN, OPEN)
        for path, znode in sorted(after.items(), key=lambda item: (item[1].mzxid, item[0])):
            old = before.get(path)
            if not self._is_chained(path) or (old is not None and old.mzxid == znode.mzxid):
                continue
            is_root = not self._is_chained(parent_of(path))  # it has existed in the main tree
            if not is_root and (old is None or old.czxid != znode.czxid):
                self._watches.fire_created(path, parent_of(path), znode.mzxid, OPEN, OPEN)
            elif znode.version:  # 0: a root that the chain has only taken over
                self._watches.fire_data_changed(path, znode.mzxid, OPEN)
        self._tell_rest()

    def _load(self, state: bytes) -> None:
        loader = Loader()
        for piece in _decode_state(state):
            loader.add(piece)
        self.machine.adopt(loader.finish())
        self._stored_bytes = len(state)

    # Disk.

    def _store(self, state: bytes, updates: Sequence[Update]) -> None:
        """Store the whole data, and the updates that are not in it."""
        self.changes = {b"cu": b"", _STATE: state}  # the empty value deletes all stored updates
        self._stored_bytes, self._bytes = len(state), 0
        self.add(updates)

    def add(self, updates: Sequence[Update]) -> None:
        """Store updates that are not applied yet."""
        for update in updates:
            encoded = _encode(update)
            self.changes[_UPDATE % update.last] = encoded
            self._bytes += len(encoded)

    def tidy_up(self, updates: Sequence[Update]) -> None:
        """Store the whole data if many updates were added since. `updates`: those that are not applied yet."""
        if self._bytes > max(MIN_STORED_BYTES, self._stored_bytes):
            self._store(self.copy(), updates)

    def set_complete(self, version: int) -> None:
        if version != self.complete_in:
            self.complete_in = version
            self.changes[_COMPLETE] = b"%d" % version
