"""Policies of subtrees (`coord_protocol.policies`): an index that is derived from the policy znodes.

`coord.core.state.znodes.system` decides which clients may create, change or delete a policy.

The znodes of a CRDT subtree are written by `coord.core.state.subtrees.merging` only, so such a subtree begins as one
empty znode, and ordinary commands that would write there are refused. For the same reason, a CRDT policy can only end
when the subtree is closed (`writes=off`) and all members have handed over their writes.

A chain subtree consists of ordinary znodes, so its policy can be set and cleared at any time. The chain subtree
includes all znodes below its root, even znodes with a nearer `reads=` policy.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from enum import Enum
from itertools import chain, islice
from math import inf
from typing import Final

from coord.core.state.znodes.znode import Znode
from coord_protocol.errors import Code
from coord_protocol.paths import MAX_DEPTH, MAX_PATH_LENGTH, parent_of
from coord_protocol.policies import POLICY_PATH, DataType, Policy, SubtreeConsistency, parse_policy, subtrees_containing
from coord_protocol.queues import is_item_name

MAX_POLICY_BYTES: Final = 100
"""Maximum length of a policy znode's data, which keeps parsing fast."""

_BELOW: Final = f"{POLICY_PATH}/"


class SubtreeKind(Enum):
    """The replication scheme that a policy chooses for its subtree. The values are words for messages."""

    LINEARIZABLE = "linearizable"
    CHAIN = "chain"
    CRDT = "CRDT"


class Policies:
    """Index of the policies of all subtrees. `Tree` updates it after each change of a policy znode."""

    def __init__(self, znodes: dict[str, Znode]) -> None:
        """Index the policies among `znodes`."""
        self._znodes = znodes
        self.reads: dict[str, SubtreeConsistency] = {}
        """Read consistency by the root of the subtree. Every subtree with a policy has an entry."""
        self.stale_count = 0
        """Number of subtrees that servers without a quorum may read (`reads=any`)."""
        self.types: dict[str, DataType] = {}
        """Types of CRDT data by the root of their subtree."""
        self.chains: dict[str, str] = {}
        """Roots of the chain subtrees, as keys and values."""
        self.closed: dict[str, int] = {}
        """Roots of the CRDT subtrees that accept no writes, each with the zxid at which its policy was written."""
        self.latest_close = 0
        """Upper bound for the zxids in `closed`. Never decreases. A member whose latest hand-over is older than this
        zxid owes another hand-over."""
        self._below: defaultdict[str, Counter[Policy]] = defaultdict(Counter)
        """For each path that has subtrees with a policy below it: how many of these subtrees have each policy."""
        self._last_chain_lookup = "", False
        """Argument and result of the last call of `is_in_chain`. A watch event asks once for each of its clients."""
        self.version = 0
        """Number of changes of policies since this index was created, for caches that depend on them."""

        paths = [POLICY_PATH] if POLICY_PATH in znodes else []
        while paths:
            path = paths.pop()
            paths += znodes[path].children or ()
            self.on_changed(path, znodes[path].data)

    def find_conflict(self, subtree: str, policy: Policy, handed_over: int) -> Code | None:
        """Return the error if the subtree cannot get this policy; otherwise None.

        `handed_over` is the index up to which all members have handed over their CRDT writes.
        """
        root = self._znodes.get(subtree)
        old_type = self.types.get(subtree)

        ends_crdt_policy = old_type is not None and old_type != policy.type
        is_handed_over = self.closed.get(subtree, inf) <= handed_over
        if ends_crdt_policy and not is_handed_over:
            return Code.NOT_EMPTY  # even if it looks empty: another server may have accepted writes
        if policy.type is None:
            return None if self._may_nest(subtree, policy) else Code.BAD_ARGUMENTS

        # The policy has a CRDT type. Unless the subtree already has that type, it must be one empty, persistent znode.
        if root is None:
            return Code.NO_NODE
        if old_type == policy.type:
            return None
        # Claims create and delete queue items and their children regardless of policies, so neither can be a CRDT root.
        is_item_or_its_child = any(map(is_item_name, subtree.split("/")[-2:]))
        if not self._may_nest(subtree, policy) or is_item_or_its_child:
            return Code.BAD_ARGUMENTS
        is_persistent = not root.owner and not root.expiry
        if not _is_empty(root) or not is_persistent:
            return Code.NOT_EMPTY
        return None

    def _may_nest(self, subtree: str, policy: Policy) -> bool:
        """Return whether the policies above and below a subtree allow it to have `policy` (`Policy.may_contain`)."""
        above = [self.policy_of(outer) for outer in _nearest_first(self.reads, parent_of(subtree))]
        # A CRDT subtree below a new CRDT subtree is left to `find_conflict`, whose error for it is NOT_EMPTY.
        below = [inner for inner in self._below.get(subtree, ()) if inner.type is None or policy.type is None]
        return all(outer.may_contain(policy) for outer in above) and all(map(policy.may_contain, below))

    def on_changed(self, path: str, data: bytes | None) -> bool:
        """Update the index after a change of the znode `path`. `data` is None if it was deleted. Return whether the
        znode contains a chain policy, or has contained one before."""
        if not path.startswith(_BELOW):
            return False
        self.version += 1
        self._last_chain_lookup = "", False
        subtree = path[len(POLICY_PATH) :]
        was_chain = subtree in self.chains

        # Remove the subtree's old policy.
        if subtree in self.reads:
            self._update_counts(subtree, self.policy_of(subtree), -1)
            del self.reads[subtree]
        self.types.pop(subtree, None)
        self.chains.pop(subtree, None)
        self.closed.pop(subtree, None)

        # Add its new policy, if it has one.
        policy = policy_in(data)
        if policy is not None:
            self.reads[subtree] = policy.reads
            self._update_counts(subtree, policy, 1)
            if policy.type is not None:
                self.types[subtree] = policy.type
            if policy.is_chain:
                self.chains[subtree] = subtree
            if policy.is_closed:
                self.closed[subtree] = self._znodes[path].mzxid
                self.latest_close = max(self.latest_close, self.closed[subtree])
        return was_chain or subtree in self.chains

    def _update_counts(self, subtree: str, policy: Policy, change: int) -> None:
        """Add a subtree's policy to the counts (`change` is 1), or remove it (-1)."""
        if policy.reads is SubtreeConsistency.ANY:
            self.stale_count += change
        while (subtree := parent_of(subtree)) != "/":
            counts = self._below[subtree]
            counts[policy] += change
            if not counts[policy]:
                del counts[policy]
            if not counts:
                del self._below[subtree]

    def kind_of(self, path: str) -> SubtreeKind | None:
        """Return the kind of a znode's subtree; None for a plain znode. The path may be invalid, and of any length."""
        # One walk up the path serves all kinds, because a multiRead of many deep paths is routed in one turn.
        subtrees = list(_nearest_first(self.reads, path))
        if not subtrees:
            return None
        if not self.types.keys().isdisjoint(subtrees):
            return SubtreeKind.CRDT
        if not self.chains.keys().isdisjoint(subtrees):
            return SubtreeKind.CHAIN
        return SubtreeKind.LINEARIZABLE if self.reads[subtrees[0]] is SubtreeConsistency.LINEARIZABLE else None

    def kinds_in_use(self) -> list[SubtreeKind]:
        """Return all kinds that `kind_of` may return at present. Any policy counts as a possibly linearizable one."""
        tables = {SubtreeKind.LINEARIZABLE: self.reads, SubtreeKind.CHAIN: self.chains, SubtreeKind.CRDT: self.types}
        return [kind for kind, subtrees in tables.items() if subtrees]

    def is_any_served_without_quorum(self) -> bool:
        """Return whether a policy promises that servers without a quorum serve its subtree."""
        return bool(self.types or self.stale_count)

    def is_crdt(self, path: str) -> bool:
        """Return whether a znode belongs to a CRDT subtree. The path may be invalid, and of any length."""
        return bool(self.types) and self.type_of(path) is not None

    def is_in_chain(self, path: str) -> bool:
        """Return whether a znode belongs to a chain subtree. The path may be invalid, and of any length."""
        if not self.chains:
            return False
        if path != self._last_chain_lookup[0]:
            self._last_chain_lookup = path, not self.chains.keys().isdisjoint(subtrees_containing(path))
        return self._last_chain_lookup[1]

    def overlaps_chain(self, path: str) -> bool:
        """Return whether a znode or one of its descendants may belong to a chain subtree."""
        if path == "/":
            return bool(self.chains)
        return self.is_in_chain(path) or any(policy.is_chain for policy in self._below.get(path, ()))

    def forbids_stale_reads_below(self, path: str) -> bool:
        """Return whether a chain subtree or a linearizable subtree begins below a znode."""
        if path == "/":
            return bool(self.chains) or SubtreeConsistency.LINEARIZABLE in self.reads.values()
        below = self._below.get(path, ())
        return any(policy.is_chain or policy.reads is SubtreeConsistency.LINEARIZABLE for policy in below)

    def has_writes_outside_log(self, path: str) -> bool:
        """Return whether clients can see a write to a znode or to its descendants before the log contains the write."""
        if path == "/":
            return bool(self.types)
        return self.is_crdt(path) or any(policy.type is not None for policy in self._below.get(path, ()))

    def is_closed(self, path: str) -> bool:
        """Return whether a znode belongs to a CRDT subtree that accepts no writes."""
        return _nearest(self.closed, path) is not None

    def policy_of(self, subtree: str) -> Policy:
        """Return the policy that is set on this subtree itself, which must have one."""
        return Policy(self.reads[subtree], self.types.get(subtree), subtree in self.chains, subtree in self.closed)

    def first(self, count: int) -> list[str]:
        """Return the roots of up to `count` subtrees with a policy. CRDT and chain subtrees come first.

        The choice differs between members. Sorting would make the cost of a status grow with the number of policies.
        """
        # Each subtree is in at most three of the tables.
        tables = chain(self.closed, self.types, self.chains, self.reads)
        return list(dict.fromkeys(islice(tables, 3 * count)))[:count]

    def type_of(self, path: str) -> DataType | None:
        """Return the type of a znode's CRDT data, or None outside CRDT subtrees."""
        return _nearest(self.types, path)


def _nearest[T](policies: dict[str, T], path: str) -> T | None:
    """Return the policy of the nearest subtree that contains `path`."""
    for subtree in _nearest_first(policies, path):
        return policies[subtree]
    return None


def _nearest_first[T](policies: dict[str, T], path: str) -> Iterable[str]:
    """Return the subtrees among `policies` that contain `path`, the deepest first."""
    if len(path) > MAX_PATH_LENGTH or path.count("/") > MAX_DEPTH:  # the log refuses such paths
        return ()
    return filter(policies.__contains__, reversed(subtrees_containing(path)))


def _is_empty(znode: Znode | None) -> bool:
    return znode is None or (not znode.data and not znode.child_count)


def is_policy_path(path: str) -> bool:
    """Return whether a path is /zookeeper/policy or below it."""
    return path == POLICY_PATH or path.startswith(_BELOW)


def policy_in(data: bytes | None) -> Policy | None:
    """Return the policy in the data of a policy znode; None if there is no data or no valid policy."""
    try:
        return parse_policy(data.decode(errors="replace")) if data and len(data) <= MAX_POLICY_BYTES else None
    except ValueError:
        return None
