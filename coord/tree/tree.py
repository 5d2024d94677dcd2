"""The tree of znodes, and the effect of a create or delete on the parent.

One flat dictionary maps whole paths to znodes: a look-up is one hash, whatever the depth. A parent lists its children
by the same string objects, so a path is held in memory once.
"""

from itertools import islice
from typing import Final

from msgspec.structs import replace

from coord.tree.acl import OPEN, READ_ONLY, Acl
from coord.tree.alerts import Alert, RunningOut
from coord.tree.policies import Policies
from coord.tree.quotas import QUOTA_PATH, Quotas
from coord.tree.sizes import ZNODE, Sizes, size_of
from coord.tree.znode import NEAR_OVERFLOW, Znode
from coord_protocol.extensions import EXTENSIONS_PATH, extensions_document
from coord_protocol.paths import parent_of
from coord_protocol.policies import POLICY_PATH

ROOT: Final = "/"
CONFIG_PATH: Final = "/zookeeper/config"
SYSTEM_PATHS: Final = frozenset({ROOT, "/zookeeper", QUOTA_PATH, CONFIG_PATH, EXTENSIONS_PATH})
"""Znodes that always exist and cannot be deleted."""

SAMPLED_ZNODES: Final = 10_000
"""Number of znodes that `data_bytes` samples: a millisecond of work."""


class Tree:
    """All znodes. The methods do not check permissions; `transactions` does."""

    def __init__(self) -> None:
        system = dict.fromkeys(sorted(SYSTEM_PATHS - {ROOT, "/zookeeper"}))
        self.znodes: dict[str, Znode] = {
            # These children are in child_count, but not in `creates`: ZooKeeper shows a cversion of -1 for a new root.
            ROOT: _system_znode(children={"/zookeeper": None}),
            "/zookeeper": _system_znode(children=system),
            QUOTA_PATH: _system_znode(),
            # aversion -1, because ZooKeeper sets this ACL "to version -1".
            CONFIG_PATH: _system_znode(acl=READ_ONLY, aversion=-1),
            EXTENSIONS_PATH: _system_znode(acl=READ_ONLY, data=extensions_document()),
        }
        self.clock_ms = 0
        """The machine's lease clock, from which TTLs are counted."""

        self.modes: frozenset[int] = frozenset()
        """Modes of creates that the active level allows (`coord.tree.levels`). Set by the machine."""

        self.expirable: dict[str, None] = {}
        """Paths of containers and znodes with a TTL. Derived."""

        self.near_overflow: dict[str, None] = {}
        """Paths of znodes that run out of versions or sequence numbers (`NEAR_OVERFLOW`). Derived."""

        self.sizes = Sizes.of(self.znodes)
        """Number of znodes and bytes of data below each znode. Derived."""

        self.largest = max(map(size_of, self.znodes.values()))
        """Upper limit of `size_of` for all znodes. Derived and not replicated; does not decrease when znodes are
        deleted."""

        self.quotas: Quotas | None = None
        """None as long as there are no znodes below /zookeeper/quota. Most writes check only this. Derived."""

        self.policies: Policies | None = None
        """None as long as there is no znode /zookeeper/policy. Most requests check only this. Derived."""

        self.allows_types = False

        self.alerts: list[Alert] = []
        """Alerts since the caller last cleared the list. Not replicated."""

    def index(self, path: str, znode: Znode) -> None:
        """Add a znode that was not added by `add` to the derived indexes."""
        if znode.ttl_ms:
            self.expirable[path] = None
        if max(znode.creates, znode.version) >= NEAR_OVERFLOW:
            self.near_overflow[path] = None

    def index_quotas(self) -> None:
        """Find the quotas in the tree, if there are any."""
        assert self.quotas is None, "the index is built once, and then updated"
        if self.znodes[QUOTA_PATH].children:
            self.quotas = Quotas(self.znodes, self.sizes, self.alerts)

    def index_policies(self) -> None:
        """Find the policies in the tree, if there are any."""
        self.policies = self._new_policies() if POLICY_PATH in self.znodes else None

    def _new_policies(self) -> Policies:
        return Policies(self.znodes, allows_types=self.allows_types)

    def allow_types(self, *, is_allowed: bool) -> None:
        """Set whether the active level has merged data."""
        self.allows_types = is_allowed
        if self.policies is not None:
            self.policies.allows_types = is_allowed

    def acl_of(self, path: str, own: Acl) -> Acl:
        """Return the ACL that protects a znode. `own`: its own one, which chained znodes do not have."""
        root = self.policies.chain_root(path) if self.policies is not None else None
        return own if root is None else self.znodes[root].acl

    def descendants(self, path: str) -> int:
        """Return the number of znodes below `path`."""
        return self.sizes.below(path).znodes

    def data_bytes(self) -> int:
        """Return the approximate size of all paths and data, for `mntr`. Only the first `SAMPLED_ZNODES` znodes are
        measured."""
        znodes = self.znodes
        assert znodes, "the system znodes always exist"
        size = sum(map(len, islice(znodes, SAMPLED_ZNODES)))
        size += sum([len(znode.data) for znode in islice(znodes.values(), SAMPLED_ZNODES) if znode.data])
        return size * len(znodes) // min(len(znodes), SAMPLED_ZNODES)

    def add(self, path: str, znode: Znode, parent_path: str, parent: Znode, zxid: int) -> None:
        """Add a new znode, and update the counters of its parent."""
        children = parent.children
        if children is None:
            children = {path: None}
        else:
            children[path] = None
        znodes = self.znodes
        znodes[path] = znode
        data = znode.data
        size = ZNODE + len(data) if data else ZNODE
        self.sizes.noted[parent_path] += size
        if size > self.largest:
            self.largest = size
        creates = parent.creates + 1
        znodes[parent_path] = Znode(  # in two thirds of the time of `replace`
            parent.data,
            parent.acl,
            parent.czxid,
            parent.mzxid,
            zxid,
            parent.ctime_ms,
            parent.mtime_ms,
            parent.version,
            parent.aversion,
            creates,
            parent.owner,
            parent.ttl_ms,
            children,
            parent.child_count + 1,
            parent.renewed_ms,
        )
        if creates == NEAR_OVERFLOW:
            self._runs_out(parent_path, "sequence numbers of its children")
        if znode.ttl_ms:
            self.expirable[path] = None
        if self.quotas is not None:
            self.quotas.added(path, znode)
        elif parent_path == QUOTA_PATH:
            self.index_quotas()
        if self.policies is not None:
            self.policies.changed(path, data)
        elif path == POLICY_PATH:
            self.policies = self._new_policies()

    def remove(self, path: str, parent_path: str, parent: Znode, zxid: int) -> None:
        """Remove a znode without children, and update its parent."""
        children = parent.children
        assert children is not None, "a parent lists its child"
        del children[path]
        znodes = self.znodes
        znode = znodes.pop(path)
        assert not znode.child_count, f"{path} still has children"
        data = znode.data
        self.sizes.noted[parent_path] -= ZNODE + len(data) if data else ZNODE
        znodes[parent_path] = replace(
            parent, pzxid=zxid, children=children or None, child_count=parent.child_count - 1, body=None
        )
        if znode.ttl_ms:
            del self.expirable[path]
        if self.near_overflow:
            self.near_overflow.pop(path, None)
        if self.quotas is not None:
            self.quotas.removed(path, znode)
        if self.policies is not None:
            self._policy_removed(self.policies, path)

    def changed(self, path: str, old: Znode, znode: Znode) -> None:
        """Update the derived values after a write. Call this if the length of the data has changed, if there are
        quotas, or if the znode runs out of versions."""
        assert self.znodes[path] is znode, "the write is done"
        self._resized(path, old, znode)
        self.largest = max(self.largest, size_of(znode))
        if znode.version == NEAR_OVERFLOW:
            self._runs_out(path, "versions")
        if self.quotas is not None:
            self.quotas.changed(path, old, znode)

    def undo_add(self, path: str, parent_path: str, parent: Znode) -> None:
        """Undo `add`. `parent` is the same value that was passed to it."""
        assert not self.znodes[path].child_count, "the children that a multi creates are removed first"
        assert self.znodes[parent_path].creates == parent.creates + 1, "the latest create is undone first"
        if parent.children is not None:
            del parent.children[path]
        self._note(parent_path, -size_of(self.znodes.pop(path)))
        self.znodes[parent_path] = parent
        self.expirable.pop(path, None)
        if self.policies is not None:
            self._policy_removed(self.policies, path)

    def undo_remove(self, path: str, znode: Znode, parent_path: str, parent: Znode) -> None:
        """Undo `remove`. `parent` is the same value that was passed to it."""
        assert parent.children is not None, "it listed this child"
        assert path not in self.znodes, "the znode was deleted"
        assert self.znodes[parent_path].child_count == parent.child_count - 1, "the latest change is undone first"
        parent.children[path] = None
        self.znodes[path] = znode
        self._note(parent_path, size_of(znode))
        self.znodes[parent_path] = parent
        if znode.ttl_ms:
            self.expirable[path] = None
        if path == POLICY_PATH:
            self.policies = self._new_policies()
        elif self.policies is not None:
            self.policies.changed(path, znode.data)

    def undo_set_data(self, path: str, old: Znode) -> None:
        """Undo a write of data. `old` is the znode before it."""
        assert self.znodes[path].czxid == old.czxid, "a multi is undone from its last operation to its first"
        self._resized(path, self.znodes[path], old)
        self.znodes[path] = old
        if self.policies is not None:
            self.policies.changed(path, old.data)

    def _policy_removed(self, policies: Policies, path: str) -> None:
        if path == POLICY_PATH:
            self.policies = None
        else:
            policies.changed(path, None)

    def _resized(self, path: str, old: Znode, new: Znode) -> None:
        if path != ROOT:  # the root is not below any znode
            self._note(parent_of(path), size_of(new) - size_of(old))

    def _note(self, parent_path: str, change: int) -> None:
        self.sizes.noted[parent_path] += change

    def _runs_out(self, path: str, what: str) -> None:
        self.near_overflow[path] = None
        self.alerts.append(RunningOut(path, what))


def _system_znode(
    children: dict[str, None] | None = None, acl: Acl = OPEN, data: bytes = b"", aversion: int = 0
) -> Znode:
    return Znode(data, acl, 0, 0, 0, 0, 0, 0, aversion, 0, 0, 0, children, len(children or ()))
