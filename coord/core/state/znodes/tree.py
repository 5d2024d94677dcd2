"""The tree of znodes, and the effect of a create or delete on the parent.

One flat dictionary maps whole paths to znodes: a look-up is one hash, whatever the depth. A parent lists its children
by the same string objects, so a path is held in memory once.
"""

from collections import OrderedDict
from collections.abc import Mapping
from itertools import islice
from typing import Annotated, Final

from msgspec.structs import replace

from coord.core.limits import Limit
from coord.core.state.alerts import Alert, CounterNearOverflow, WritesRefused
from coord.core.state.queues.queue_index import QueueIndex
from coord.core.state.subtrees.policies import Policies
from coord.core.state.znodes.acl import CLOSED, CREATE, OPEN, READ, READ_ONLY, Acl, Identity, LongAcl, permits
from coord.core.state.znodes.contenders import Contenders
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH, Quotas
from coord.core.state.znodes.sizes import DATA_BYTE, ZNODE, Size, Sizes, compact, overhead_of
from coord.core.state.znodes.sorted_children import ChildIndexes
from coord.core.state.znodes.znode import NEAR_OVERFLOW, Znode
from coord_protocol.extensions import EXTENSIONS_PATH, extensions_document
from coord_protocol.paths import parent_of
from coord_protocol.policies import POLICY_PATH
from coord_protocol.queues import ITEM_MARK
from coord_protocol.turns import MARKER_END, MARKER_ENDS

ROOT: Final = "/"
SYSTEM_ROOT: Final = "/zookeeper"
CONFIG_PATH: Final = "/zookeeper/config"
SYSTEM_PATHS: Final = frozenset({ROOT, SYSTEM_ROOT, QUOTA_PATH, CONFIG_PATH, EXTENSIONS_PATH})
"""Znodes that always exist and cannot be deleted."""

CLOSED_ROOT: Final = {ROOT: READ_ONLY, SYSTEM_ROOT: CLOSED, QUOTA_PATH: CLOSED}
"""The ACLs of a new cluster with a closed root, by path."""

SAMPLED_ZNODES: Final[Annotated[int, Limit(smallest=1)]] = 10_000
"""Number of znodes that `Tree.data_bytes` samples: a millisecond of work."""

MAX_STATE_BYTES: Final = 2 * 1024**3
"""Default memory limit for the znodes and plain leases (the *limit of the state*), which applies until a leader sets
another limit. etcd has the same default. Changing it needs a new feature level."""

REPORT_INTERVAL_MS: Final = 60_000
"""Minimum time between two alerts about refused writes of the same kind."""

MAX_CACHED_PARENTS: Final[Annotated[int, Limit(smallest=1)]] = 2000
"""Number of parents for which `Tree.ancestor_acls` keeps its result."""

MAX_CACHED_PARENT_LENGTH: Final = 200
"""Longest path of such a parent. The cache has a copy of each path, which no quota counts."""

AncestorAcls = tuple[tuple[int, Acl], ...]
"""The ACLs of the ancestors of a znode that not every client may list, each with the length of the ancestor's path."""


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
        self.clock_ms = 0
        """The machine's lease clock, from which TTLs are counted."""

        self.modes: frozenset[int] = frozenset()
        """Modes of creates that the active feature level allows (`coord.core.state.log.feature_levels`). Set by the
        machine."""

        self.expirable: OrderedDict[str, None] = OrderedDict()
        """Paths of containers and znodes with a TTL. Derived. The order is not replicated: the leader's search for
        expired znodes rotates it."""

        self.near_overflow: dict[str, None] = {}
        """Paths of znodes that run out of versions or sequence numbers (`NEAR_OVERFLOW`). Derived."""

        self.sizes = Sizes.of(self.znodes)
        """Size of everything below each znode. Derived."""

        self.memory = self._count_memory()
        """Memory of all znodes in bytes, as `coord.core.state.znodes.sizes` counts it. Derived."""

        self.max_bytes = MAX_STATE_BYTES
        """Limit of the state, in bytes. It bounds the sum of `memory` and the memory of the plain leases.
        Replicated."""

        self.longest_data = len(extensions_document())
        """Upper limit for the length of a znode's data. Derived and not replicated; does not decrease when znodes are
        deleted."""

        self.quotas: Quotas | None = None
        """Index of the quotas; None until there is a znode below /zookeeper/quota, so that other trees do no work for
        quotas. Derived."""

        self.policies: Policies | None = None
        """Index of the policies; None while /zookeeper/policy does not exist, so that such a tree does no work for
        policies. Derived."""

        self.touches_chain = False
        """Whether the current command names or changes a chain znode or changes a chain policy, so that its reply must
        wait for the chain. The machine resets it after the command."""
        self.handed_over = 0
        """Index up to which all members have handed over their CRDT writes (`coord.core.state.subtrees.merging`).
        Derived."""

        self.child_indexes = ChildIndexes()
        """Sorted children of the znodes whose ranges clients have read at this member. Not replicated."""

        self.queues = QueueIndex()
        """Free items and delays of the queues. Derived."""

        self.contenders = Contenders()
        """Queues of the locks. Derived."""

        self.alerts: list[Alert] = []
        """Alerts since the caller last cleared the list. Not replicated."""

        self._ancestor_acls: dict[str, AncestorAcls] = {}
        """Results of `ancestor_acls` by the path of the parent, with "" for the root."""

        self._tenants: LongAcl | None = None
        """The entries of all ACLs that `is_tenant` checks below the root; None until they are needed again."""

        self._reported_ms: dict[str, int] = {}
        """Lease clock at the latest `WritesRefused` of each kind: "state" and "quota"."""

    def index(self, path: str, znode: Znode) -> None:
        """Record a loaded znode in `expirable` and `near_overflow`. For other znodes, `add` and `changed` do this."""
        if znode.expiry:
            self.expirable[path] = None
        if max(znode.creates, znode.version) >= NEAR_OVERFLOW:
            self.near_overflow[path] = None

    def index_all(self) -> None:
        """Derive the memory, the quotas and the policies from the znodes and sizes of a loaded tree."""
        self.memory, self._tenants = self._count_memory(), None
        self.quotas = Quotas(self.znodes, self.sizes) if self.znodes[QUOTA_PATH].children else None
        self.policies = Policies(self.znodes) if POLICY_PATH in self.znodes else None

    def _count_memory(self) -> int:
        size = self.sizes.below(ROOT)
        # The data of /zookeeper/ext differs between releases, and all members must refuse the same writes.
        return size.data_bytes + size.overhead_bytes - len(self.znodes[EXTENSIONS_PATH].data or b"")

    def note_access(self, path: str) -> None:
        """Record that the outcome of the current command depends on this znode, even if the command fails. This sets
        `touches_chain` if the znode is in a chain subtree."""
        if self.policies is not None and not self.touches_chain:
            self.touches_chain = self.policies.is_in_chain(path)

    def nearest_acl(self, path: str) -> Acl:
        """Return the ACL of the znode at a valid path, or else the ACL of its nearest ancestor that exists."""
        while path not in self.znodes:
            path = parent_of(path)
        return self.znodes[path].acl

    def ancestor_acls(self, path: str) -> AncestorAcls:
        """Return the ACLs that hide a valid path from clients. The path's parent must exist."""
        above = path.rpartition("/")[0]
        acls = self._ancestor_acls.get(above)
        if acls is None:
            acls, acl = self.ancestor_acls(above) if above else (), self.znodes[above or ROOT].acl
            if not permits(acl, READ, ()):
                acls = (*acls, (len(above or ROOT), acl))
            if len(self._ancestor_acls) >= MAX_CACHED_PARENTS:
                self._ancestor_acls.clear()
            if len(above) <= MAX_CACHED_PARENT_LENGTH:
                self._ancestor_acls[above] = acls
        return acls

    def is_tenant(self, identities: tuple[Identity, ...]) -> bool:
        """Return whether a client may create children of the root, of a child of the root, or of the root of a subtree
        with a quota. These are the places that an operator gives to applications."""
        znodes = self.znodes
        if permits(znodes[ROOT].acl, CREATE, identities):
            return True
        if self._tenants is None:  # cached, so that the requests of a stranger cause no scan
            paths = [*(znodes[ROOT].children or ()), *(self.quotas.limits if self.quotas is not None else ())]
            acls = (znodes[path].acl for path in paths if path in znodes and path != SYSTEM_ROOT)
            self._tenants = LongAcl(tuple({entry for acl in acls for entry in acl}))
        return self._tenants.permits(CREATE, identities)

    def _forget_tenants(self, path: str, parent_path: str) -> None:
        """Clear the cache of `is_tenant` if it depends on a znode that was created or deleted, or has a new ACL."""
        if parent_path == ROOT or (self.quotas is not None and (path in self.quotas.limits or path.endswith(LIMITS))):
            self._tenants = None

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
        """Return whether the limit of the state or a hard quota forbids a change at `path`.

        `znodes`, `data_bytes` and `overhead_bytes` are the amounts that the change adds. `leases_bytes` is the memory
        of the plain leases. `unmerged` is the size that unmerged deltas add to each subtree, as a sum of `size_of`.
        `replaced_bytes` is data that the change frees. The change must fit even if it frees more than it adds.
        """
        more_bytes = data_bytes + overhead_bytes
        if more_bytes <= 0:
            return False
        if unmerged:
            waiting = Size.unpack(unmerged[ROOT])
            more_bytes += waiting.data_bytes + waiting.overhead_bytes
        if self.memory + leases_bytes + more_bytes - replaced_bytes > self.max_bytes:
            self._report_refusal(ROOT, self.max_bytes)
            return True
        quotas = self.quotas
        if quotas is None:
            return False
        for subtree in quotas.containing(path):
            limits = quotas.limits[subtree]
            if limits.is_hard:
                used = quotas.usage(subtree, unmerged.get(subtree, 0) if unmerged else 0)
                if limits.refuses(used, Size(znodes, data_bytes, overhead_bytes), replaced_bytes):
                    return True
                if overhead_bytes > 0 and used.overhead_bytes + overhead_bytes > limits.max_overhead_bytes:
                    self._report_refusal(subtree, limits.max_overhead_bytes)
                    return True
        return False

    def _report_refusal(self, subtree: str, limit: int) -> None:
        """Add a `WritesRefused` to the alerts, unless an alert of the same kind was added within
        `REPORT_INTERVAL_MS`."""
        kind = "state" if subtree == ROOT else "quota"
        last_ms = self._reported_ms.get(kind)
        if last_ms is None or self.clock_ms - last_ms >= REPORT_INTERVAL_MS:
            self._reported_ms[kind] = self.clock_ms
            self.alerts.append(WritesRefused(subtree, limit))

    def update_stats(self) -> None:
        """Write the usage of the quotas into their stats znodes. The machine calls this after each command, so that a
        multi writes each stats znode only once."""
        if self.quotas is not None:
            for path, data in self.quotas.take_stats(self.alerts):
                old = self.znodes[path]
                self.znodes[path] = replace(old, data=data, body=None)
                self._count(parent_of(path), 0, len(data) - len(old.data or b""), 0)

    def add(self, path: str, znode: Znode, parent_path: str, parent: Znode, zxid: int) -> None:
        """Add a new znode, and update the counters of its parent."""
        children = parent.children
        if children is None:
            children = {path: None}
        else:
            children[path] = None
        znodes = self.znodes
        znodes[path] = znode
        creates = parent.creates + 1
        znodes[parent_path] = replace(
            parent, pzxid=zxid, creates=creates, children=children, child_count=parent.child_count + 1, body=None
        )
        if creates == NEAR_OVERFLOW:
            self._runs_out(parent_path, "sequence numbers of its children")
        self._added(path, znode, parent_path)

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
        self.near_overflow.pop(path, None)
        self._removed(path, znode, parent_path)

    def changed(self, path: str, old: Znode, znode: Znode) -> None:
        """Update the derived values after a write of data or of an ACL. The caller may skip this after a write of data
        if the data's length is unchanged, the znode is not a system znode and has no TTL, and its version has not just
        reached `NEAR_OVERFLOW`."""
        assert self.znodes[path] is znode, "the tree contains the written znode"
        length = len(znode.data or b"")
        if znode.acl is not old.acl:
            self._ancestor_acls.clear()
            self._forget_tenants(path, parent_of(path))
        if path != ROOT:  # the root is not below any znode
            overhead = 0 if znode.acl is old.acl else overhead_of(path, znode.acl) - overhead_of(path, old.acl)
            self._count(parent_of(path), 0, length - len(old.data or b""), overhead)
        self.longest_data = max(self.longest_data, length)
        if znode.version == NEAR_OVERFLOW and old.version < NEAR_OVERFLOW:  # not again for a new ACL or an undo
            self._runs_out(path, "versions")
        if znode.renewed_ms != old.renewed_ms and ITEM_MARK in path:
            self.queues.update(self.znodes, path)
        if self.quotas is not None:
            self.quotas.changed(path)
        if self.policies is not None:
            self.touches_chain |= self.policies.changed(path, znode.data)

    def replace_counters(self, path: str, znode: Znode) -> None:
        """Replace a znode by a znode with the same data and ACL, and other counters."""
        self.znodes[path] = znode
        self.near_overflow.pop(path, None)
        self.index(path, znode)

    def close_root(self) -> None:
        """Set ACLs so that only operators can write the root, /zookeeper and /zookeeper/quota, or create their
        children. All clients may still list the root."""
        for path, acl in CLOSED_ROOT.items():
            old = self.znodes[path]
            self.znodes[path] = znode = replace(old, acl=acl, body=None)
            self.changed(path, old, znode)

    def undo_add(self, path: str, parent_path: str, parent: Znode) -> None:
        """Undo `add`. `parent` is the value that was passed to `add`."""
        assert not self.znodes[path].child_count, "the children that a multi creates are removed first"
        assert self.znodes[parent_path].creates == parent.creates + 1, "the latest create is undone first"
        if parent.children is not None:
            del parent.children[path]
            compact(parent.children)
        self.znodes[parent_path] = parent
        self._removed(path, self.znodes.pop(path), parent_path)

    def undo_remove(self, path: str, znode: Znode, parent_path: str, parent: Znode) -> None:
        """Undo `remove`. `parent` is the value that was passed to `remove`."""
        assert parent.children is not None, "the parent listed the child before the delete"
        assert path not in self.znodes, "only a deleted znode is restored"
        assert self.znodes[parent_path].child_count == parent.child_count - 1, "the latest change is undone first"
        parent.children[path] = None
        self.znodes[path] = znode
        self.znodes[parent_path] = parent
        self._added(path, znode, parent_path)

    def undo_set_data(self, path: str, old: Znode) -> None:
        """Undo a write of data. `old` is the znode before the write."""
        written = self.znodes[path]
        assert written.czxid == old.czxid, "a multi is undone from its last operation to its first"
        self.znodes[path] = old
        self.changed(path, written, old)

    def _added(self, path: str, znode: Znode, parent_path: str) -> None:
        """Add a znode to the derived values."""
        length = len(znode.data or b"")
        self._count(parent_path, 1, length, overhead_of(path, znode.acl))
        self.longest_data = max(self.longest_data, length)
        if self._tenants is not None:
            self._forget_tenants(path, parent_path)
        if parent_path in self.child_indexes.by_parent:
            self.child_indexes.on_added(parent_path, path)
        if path[MARKER_END] in MARKER_ENDS:
            self.contenders.add(path, znode.owner)
        if ITEM_MARK in path:
            self.queues.update(self.znodes, path)
        if znode.expiry:
            self.expirable[path] = None
        if self.quotas is not None:
            self.quotas.changed(path)
        elif parent_path == QUOTA_PATH:
            self.quotas = Quotas(self.znodes, self.sizes)
        if self.policies is not None:
            self.touches_chain |= self.policies.changed(path, znode.data)
        elif path == POLICY_PATH:
            self.policies = Policies(self.znodes)

    def _removed(self, path: str, znode: Znode, parent_path: str) -> None:
        """Remove a znode from the derived values."""
        self._count(parent_path, -1, -len(znode.data or b""), -overhead_of(path, znode.acl))
        self._ancestor_acls.pop(path, None)
        if self._tenants is not None:
            self._forget_tenants(path, parent_path)
        if parent_path in self.child_indexes.by_parent:
            self.child_indexes.on_removed(parent_path, path)
        if path[MARKER_END] in MARKER_ENDS:
            self.contenders.remove(path, znode.owner)
        if ITEM_MARK in path:
            self.queues.update(self.znodes, path)
        if znode.expiry:
            del self.expirable[path]
        if self.quotas is not None:
            self.quotas.changed(path)
        if path == POLICY_PATH:
            self.policies = None
        elif self.policies is not None:
            self.touches_chain |= self.policies.changed(path, None)

    def _count(self, parent_path: str, znodes: int, data_bytes: int, overhead_bytes: int) -> None:
        self.sizes.pending[parent_path] += ZNODE * znodes + DATA_BYTE * data_bytes + overhead_bytes
        self.memory += data_bytes + overhead_bytes

    def _runs_out(self, path: str, what: str) -> None:
        self.near_overflow[path] = None
        self.alerts.append(CounterNearOverflow(path, what))


def _system_znode(
    children: dict[str, None] | None = None, acl: Acl = OPEN, data: bytes = b"", aversion: int = 0
) -> Znode:
    znode = Znode.new(data, acl, zxid=0, time_ms=0)
    return replace(znode, aversion=aversion, children=children, child_count=len(children or ()))
