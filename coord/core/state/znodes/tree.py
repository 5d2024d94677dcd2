"""The tree of znodes, and the effect of a create or delete on the parent.

One flat dictionary maps whole paths to znodes: a look-up is one hash, whatever the depth. A parent lists its children
by the same string objects, so a path is held in memory once.

The tree reports each change to its `Indexes`, which hold everything that is derived from the znodes.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Annotated, Final

from msgspec.structs import replace

from coord.core.limits import Limit
from coord.core.state.alerts import WritesRefused
from coord.core.state.log.feature_levels import FeatureLevels
from coord.core.state.untracked import untracked
from coord.core.state.znodes.acl import CLOSED, OPEN, READ_ONLY, Acl
from coord.core.state.znodes.indexes import Indexes
from coord.core.state.znodes.quotas import QUOTA_PATH, QuotaUse, Resource
from coord.core.state.znodes.sizes import Size, compact
from coord.core.state.znodes.znode import NEAR_OVERFLOW, ROOT, SYSTEM_ROOT, Znode
from coord_protocol.errors import Code
from coord_protocol.extensions import EXTENSIONS_PATH, extensions_document
from coord_protocol.paths import parent_of

CONFIG_PATH: Final = "/zookeeper/config"
SYSTEM_PATHS: Final = frozenset({ROOT, SYSTEM_ROOT, QUOTA_PATH, CONFIG_PATH, EXTENSIONS_PATH})
"""Znodes that always exist and cannot be deleted."""

CLOSED_ROOT: Final = {ROOT: READ_ONLY, SYSTEM_ROOT: CLOSED, QUOTA_PATH: CLOSED}
"""The ACLs of a new cluster with a closed root, by path."""

SAMPLED_ZNODES: Final[Annotated[int, Limit(smallest=1)]] = 10_000
"""Number of znodes that `Tree.data_bytes` samples: a millisecond of work."""

MAX_STATE_BYTES: Final = 2 * 1024**3
"""Default memory limit for the znodes and fixed-time leases (the *limit of the state*), which applies until a leader
sets another limit. etcd has the same default. Changing it needs a new feature level."""


class Tree:
    """All znodes. The methods do not check permissions; `znode_operations` does."""

    def __init__(self) -> None:
        system = dict.fromkeys(sorted(SYSTEM_PATHS - {ROOT, SYSTEM_ROOT}))
        self.znodes: dict[str, Znode] = {
            # These children are in child_count, but not in `creates`: ZooKeeper shows a cversion of -1 for a new root.
            ROOT: _system_znode(children={SYSTEM_ROOT: None}),
            SYSTEM_ROOT: _system_znode(children=system),
            QUOTA_PATH: _system_znode(),
            # aversion -1, because ZooKeeper sets this ACL "to version -1".
            CONFIG_PATH: _system_znode(acl=READ_ONLY, aversion=-1),
            EXTENSIONS_PATH: _system_znode(acl=READ_ONLY, data=extensions_document()),
        }
        untracked(self.znodes)

        self.clock_ms = 0
        """The machine's lease clock, from which TTLs and delays are counted."""

        self.feature_levels = FeatureLevels()
        """The features that operations on the tree may use. The machine replaces this object by its own."""

        self.max_bytes = MAX_STATE_BYTES
        """Limit of the state, in bytes. It bounds the sum of `Indexes.memory` and the memory of the fixed-time leases.
        Replicated."""

        self.handed_over = 0
        """Index up to which all members have handed over their CRDT writes (`coord.core.state.subtrees.merging`).
        Derived."""

        self.refusal = ""
        """The limit that has refused the latest change, and the remedy. The server adds this text to the reply for a
        command with `QUOTA_EXCEEDED`, so such a command must have set it, with `refuses` or `refuse`. The handshake and
        logins have no such text. Not replicated."""

        self.indexes = Indexes(self.znodes)
        """The values that are derived from the znodes."""

    def replace_znodes(self, znodes: dict[str, Znode]) -> None:
        """Replace all znodes by loaded ones. The caller fills the indexes: see `Indexes.finish_loading`."""
        self.znodes = self.indexes.znodes = znodes

    def nearest_acl(self, path: str) -> Acl:
        """Return the ACL of the znode at a valid path, or else the ACL of its nearest ancestor that exists."""
        while path not in self.znodes:
            path = parent_of(path)
        return self.znodes[path].acl

    def descendants(self, path: str) -> int:
        """Return the number of znodes below `path`."""
        return self.indexes.sizes.below(path).znodes

    def data_bytes(self) -> int:
        """Return the approximate size of all paths and data, for `mntr`. Only the first `SAMPLED_ZNODES` znodes are
        measured."""
        znodes = self.znodes
        assert znodes, "the system znodes always exist"
        size = sum(map(len, islice(znodes, SAMPLED_ZNODES)))
        size += sum([len(znode.data) for znode in islice(znodes.values(), SAMPLED_ZNODES) if znode.data])
        return size * len(znodes) // min(len(znodes), SAMPLED_ZNODES)

    def refuses(
        self,
        path: str,
        leases_bytes: int,
        znodes: int = 0,
        data_bytes: int = 0,
        overhead_bytes: int = 0,
        unmerged: Mapping[str, int] | None = None,
        replaced_bytes: int = 0,
    ) -> bool:
        """Return whether the limit of the state or a hard quota forbids a change at `path`. If so, set `refusal`, and
        report an alert if the state or a quota's overhead is full.

        `znodes`, `data_bytes` and `overhead_bytes` are the amounts that the change adds. `leases_bytes` is the memory
        of the fixed-time leases. `unmerged` is the size that unmerged deltas add to each subtree, as a sum of
        `measure_znode`. `replaced_bytes` is data that the change frees. The change must fit even if it frees more than
        it adds.
        """
        added_bytes = data_bytes + overhead_bytes
        if added_bytes <= 0:
            return False

        # Check the limit of the state.
        if unmerged:
            unmerged_size = Size.unpack(unmerged[ROOT])
            added_bytes += unmerged_size.data_bytes + unmerged_size.overhead_bytes
        indexes = self.indexes
        if indexes.memory + leases_bytes + added_bytes - replaced_bytes > self.max_bytes:
            indexes.report_refusal("state", WritesRefused(ROOT, self.max_bytes), self.clock_ms)
            self.refusal = (
                f"the state is full: all znodes and leases may take {self.max_bytes:,} bytes; delete znodes, or let an"
                " operator raise limits.max_state_bytes on all members"
            )
            return True

        # Check each hard quota that contains the path.
        quotas = indexes.quotas
        if quotas is None:
            return False
        for subtree in quotas.containing(path):
            limits = quotas.limits[subtree]
            if limits.is_hard:
                used = quotas.usage(subtree, unmerged.get(subtree, 0) if unmerged else 0)
                data_after = used.data_bytes + data_bytes - replaced_bytes
                needed = Size(used.znodes + znodes, data_after, used.overhead_bytes + overhead_bytes)
                if resource := limits.exceeded(needed, Size(znodes, data_bytes, overhead_bytes)):
                    if resource is Resource.OVERHEAD:
                        alert = WritesRefused(subtree, limits.max_overhead_bytes)
                        indexes.report_refusal("quota", alert, self.clock_ms)
                    self.refusal = QuotaUse(subtree, limits, needed).refusal(resource)
                    return True
        return False

    def refuse(self, text: str) -> Code:
        """Set `refusal` for a limit that `refuses` does not check, and return the outcome of the refused command."""
        self.refusal = text
        return Code.QUOTA_EXCEEDED

    def add(self, path: str, znode: Znode, parent_path: str, parent: Znode, zxid: int) -> None:
        """Add a new znode, and update the counters of its parent."""
        children = parent.children
        if children is None:
            children = untracked({path: None})
        else:
            children[path] = None
        znodes = self.znodes
        znodes[path] = znode
        creates = parent.creates + 1
        znodes[parent_path] = replace(
            parent, pzxid=zxid, creates=creates, children=children, child_count=parent.child_count + 1, body=None
        )
        if creates == NEAR_OVERFLOW:
            self.indexes.report_near_overflow(parent_path, "sequence numbers of its children")
        self.indexes.on_added(path, znode, parent_path)

    def remove(self, path: str, parent_path: str, parent: Znode, zxid: int) -> None:
        """Remove a znode without children, and update its parent."""
        children = parent.children
        assert children is not None, "a parent lists the child that is removed"
        del children[path]
        compact(children)
        znodes = self.znodes
        znode = znodes.pop(path)
        assert not znode.child_count, f"{path} still has children"
        znodes[parent_path] = replace(
            parent, pzxid=zxid, children=children or None, child_count=parent.child_count - 1, body=None
        )
        self.indexes.on_removed(path, znode, parent_path)

    def replace_counters(self, path: str, znode: Znode) -> None:
        """Replace a znode by a znode with the same data and ACL, and other counters."""
        self.znodes[path] = znode
        self.indexes.track(path, znode)

    def replace_expiry(self, path: str, znode: Znode) -> None:
        """Replace a znode by a znode that differs only in `expiry` and `renewed_ms`."""
        self.znodes[path] = znode
        self.indexes.expirable.pop(path, None)
        self.indexes.track(path, znode)

    def replace_queue_fields(self, path: str, znode: Znode) -> None:
        """Replace an item or a claim by a znode that differs only in the fields of queues, such as `due_ms`."""
        self.znodes[path] = znode
        self.indexes.queues.update(self.znodes, path)

    def set_clock(self, clock_ms: int) -> None:
        self.clock_ms = clock_ms
        self.indexes.queues.advance(clock_ms)

    def close_root(self) -> None:
        """Set ACLs so that only operators can write the root, /zookeeper and /zookeeper/quota, or create their
        children. All clients may still list the root."""
        for path, acl in CLOSED_ROOT.items():
            old = self.znodes[path]
            self.znodes[path] = znode = replace(old, acl=acl, body=None)
            self.indexes.on_changed(path, old, znode)

    def undo_add(self, path: str, parent_path: str, parent: Znode) -> None:
        """Undo `add`. `parent` is the value that was passed to `add`."""
        assert not self.znodes[path].child_count, "the children that a multi creates are removed first"
        assert self.znodes[parent_path].creates == parent.creates + 1, "the latest create is undone first"
        if parent.children is not None:
            del parent.children[path]
            compact(parent.children)
        self.znodes[parent_path] = parent
        self.indexes.on_removed(path, self.znodes.pop(path), parent_path)

    def undo_remove(self, path: str, znode: Znode, parent_path: str, parent: Znode) -> None:
        """Undo `remove`. `parent` is the value that was passed to `remove`."""
        assert parent.children is not None, "the parent listed the child before the delete"
        assert path not in self.znodes, "only a deleted znode is restored"
        assert self.znodes[parent_path].child_count == parent.child_count - 1, "the latest change is undone first"
        parent.children[path] = None
        self.znodes[path] = znode
        self.znodes[parent_path] = parent
        self.indexes.on_added(path, znode, parent_path)
        self.indexes.track(path, znode)

    def undo_set_data(self, path: str, old: Znode) -> None:
        """Undo a write of data. `old` is the znode before the write."""
        written = self.znodes[path]
        assert written.czxid == old.czxid, "a multi is undone from its last operation to its first"
        self.znodes[path] = old
        self.indexes.on_changed(path, written, old)


def _system_znode(
    children: dict[str, None] | None = None, acl: Acl = OPEN, data: bytes = b"", aversion: int = 0
) -> Znode:
    znode = Znode.new(data, acl, zxid=0, time_ms=0)
    return replace(znode, aversion=aversion, children=children, child_count=len(children or ()))
