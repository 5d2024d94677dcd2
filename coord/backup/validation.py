"""Remove from a saved state what a server would not have accepted in a request.

A server checks each request, and then relies on its state. But ZooKeeper has other rules, and a backup with valid
checksums may be forged, so every state passes `validate` before a new cluster starts from it. The rules are the
server's own functions. A state that this release has built passes unchanged.

    an invalid path                    the znode is dropped, with its descendants
    data that fits in no request       the data is dropped
    an invalid ACL                     the invalid entries are dropped, so that the ACL never permits more than before
    a system znode that is refused     the znode is dropped; only its data if it has valid children
    an impossible number or owner      the whole state is refused, because its other values cannot be trusted either

Without its policy, a CRDT subtree consists of ordinary znodes with the same data.

All members must compute the same state, so no decision depends on a setting, or on the order of a dictionary.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Final, NamedTuple

from msgspec.structs import replace

from coord.backup.errors import BootstrapError
from coord.core.config import LARGEST_FRAME_BYTES
from coord.core.raft.types import MAX_NUMBER
from coord.core.state.machine import Machine
from coord.core.state.restore import INDEX_JUMP
from coord.core.state.subtrees.crdt.entries import Value, is_value_of
from coord.core.state.subtrees.policies import is_policy_path, policy_in
from coord.core.state.znodes import system
from coord.core.state.znodes.acl import CLOSED, SUPER, is_storable, shared
from coord.core.state.znodes.quotas import STATS
from coord.core.state.znodes.tree import CONFIG_PATH, SYSTEM_PATHS, Tree
from coord.core.state.znodes.znode import AUTOMATIC_EXPIRY, NO_EXPIRY, ROOT, SYSTEM_ROOT, Znode
from coord_protocol.errors import Code
from coord_protocol.extensions import EXTENSIONS_PATH
from coord_protocol.leases import MAX_LEASE_TTL_MS
from coord_protocol.paths import MAX_DEPTH, MAX_PATH_LENGTH, is_valid_path, parent_of
from coord_protocol.policies import POLICY_PATH, explain_refusal
from coord_protocol.printable import printable
from coord_protocol.records import MAX_ACL_ENTRIES

_SHOWN_CHARACTERS: Final = 200

_MAX_WALL_MS: Final = 2**44  # in the year 2527; the clock of Linux ends in 2262
_MAX_COUNT: Final = 2**53  # a million events per second need 285 years; snapshots have room for 256 times as many

_INVALID_PATH: Final = (
    f"a path has at most {MAX_PATH_LENGTH:,} characters and {MAX_DEPTH} components, no empty or relative component, and"
    " no character that ZooKeeper's clients refuse"
)
_COPY_ELSEWHERE: Final = "if a program needs it, copy it from the old cluster to another path"
_SET_AGAIN: Final = "if it is needed, set it in the new cluster with `coord policy set` or `coord quota set`"


class DroppedItem(NamedTuple):
    """A part of the saved state that the new cluster lacks."""

    path: str
    what: str
    reason: str
    remedy: str

    @property
    def is_user_data(self) -> bool:
        """Whether the dropped part is outside /zookeeper, where applications keep their data."""
        return not system.is_system_path(self.path)

    def __str__(self) -> str:
        return f"{_format_path(self.path)}: {self.what}, because {printable(self.reason)}; {self.remedy}"


def validate(machine: Machine) -> list[DroppedItem]:
    """Remove everything from the state that a server would refuse, and return a list of the dropped parts. Raises
    `BootstrapError` if the state is impossible."""
    check_possible(machine)
    validation = _Validation(machine)
    validation.repair_znodes()
    validation.repair_system_znodes()
    tree = machine.tree
    tree.indexes.finish_loading()
    if tree.indexes.quotas is not None:  # ZooKeeper does not log the usage, and also counts it again when it starts
        tree.indexes.quotas.outdated.update(dict.fromkeys(tree.indexes.quotas.limits))
        tree.indexes.update_stats()
    return sorted(validation.dropped)


def check_possible(machine: Machine) -> None:
    """Raise `BootstrapError` if the state has a value that neither coord nor ZooKeeper can have written."""
    # `min` reports the same problem on every member, whatever the order of the znodes.
    problem = min(
        chain(_impossible_znodes(machine), _impossible_leases(machine), _impossible_other_values(machine)), default=""
    )
    if problem:
        raise BootstrapError(
            f"the data is damaged or incomplete: {problem}; use another backup, or all files of another server"
        )


def _impossible_znodes(machine: Machine) -> Iterator[str]:
    """Yield a description of each impossible value of a znode.

    ZooKeeper can leave any version and any cversion, and its replay of a log can leave an mzxid below the czxid.
    """
    last = machine.applied_index
    for path, znode in machine.znodes.items():
        # ZooKeeper takes this mzxid from the name of its dynamic file. The new cluster replaces it.
        mzxid = 0 if path == CONFIG_PATH else znode.mzxid
        if not (0 <= znode.czxid <= last and 0 <= mzxid <= last and 0 <= znode.pzxid <= last):
            yield f"{_format_path(path)} has a zxid that is negative, or after the last transaction ({last})"
        if not (0 <= znode.ctime_ms < _MAX_WALL_MS and 0 <= znode.mtime_ms < _MAX_WALL_MS):
            yield f"{_format_path(path)} has a time before 1970, or centuries in the future"
        if znode.renewed_ms > machine.clock_ms:
            yield f"the TTL of {_format_path(path)} begins in the future"
        if znode.creates >= _MAX_COUNT:
            yield f"{_format_path(path)} has had {znode.creates:,} children"
        if znode.owner and (znode.child_count or znode.expiry):
            yield f"the ephemeral znode {_format_path(path)} has children or a TTL, or is a container"


def _impossible_leases(machine: Machine) -> Iterator[str]:
    """Yield a description of each impossible session or lease, and of each znode that its owner does not list."""
    leases = machine.leases
    owned = {(path, lease.id) for lease in leases.table.values() for path in lease.znodes}
    ephemerals = {(path, znode.owner) for path, znode in machine.znodes.items() if znode.owner}
    for path, _ in owned ^ ephemerals:
        yield f"the ephemeral znode {_format_path(path)} has not exactly one owner"
    for lease in leases.table.values():
        if lease.ttl_ms > MAX_LEASE_TTL_MS or lease.deadline_ms > machine.clock_ms + lease.span_ms:
            yield f"the {lease.kind} {lease.id:#x} lasts longer than its timeout can"
        if not lease.is_session and lease.contender not in lease.znodes:
            yield f"the lease {lease.id:#x} does not own its contender"
        if not lease.is_session and leases.by_owner[lease.lock, lease.name] is not lease:
            yield f"the lease {lease.id:#x} has the same lock and owner as another lease"
        if not 0 <= lease.former_token <= machine.applied_index:
            yield f"the lease {lease.id:#x} had a token that was never granted"
    for session in leases.imported:
        if leases.session(session) is None:
            yield f"the imported session {session:#x} does not exist"


def _impossible_other_values(machine: Machine) -> Iterator[str]:
    """Yield a description of each impossible value outside the znodes and leases."""
    if machine.applied_index + INDEX_JUMP >= MAX_NUMBER // 2:
        yield f"no zxids are left after {machine.applied_index}"
    if machine.clock_ms >= _MAX_COUNT:
        yield f"the lease clock is at {machine.clock_ms:,} ms"
    if not all(machine.merging.numbers.values()):
        yield "a writer of CRDT subtrees has no numbers"
    if any(hand_over.applied_index > machine.applied_index for hand_over in machine.merging.hand_overs.values()):
        yield "a member has handed over CRDT writes of the future"


class _Validation:
    """One pass over a state, which removes the invalid parts and lists them in `dropped`."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._tree = machine.tree
        self._znodes = machine.znodes
        self.dropped: list[DroppedItem] = []
        self._accepted = Tree()
        """The system znodes that were accepted so far, as if an operator had created them in a new cluster."""

    def repair_znodes(self) -> None:
        """Drop the znodes with invalid paths, the invalid ACL entries, and the data that is too long."""
        paths = [ROOT]
        while paths:
            path = paths.pop()
            znode = self._znodes[path]
            if znode.owner and not self._may_outlive_restore(path, znode.owner):
                continue
            if not is_valid_path(path):
                self._drop_subtree(path, _INVALID_PATH, _COPY_ELSEWHERE)
                continue
            paths += znode.children or ()
            if not is_storable(znode.acl):
                self._restrict_acl(path)
            if len(znode.data or b"") > LARGEST_FRAME_BYTES:
                reason = f"no request can carry more than {LARGEST_FRAME_BYTES:,} bytes"
                self._drop_data(path, reason, "divide the data among several znodes")

    def _may_outlive_restore(self, path: str, owner: int) -> bool:
        """Return False if an ephemeral znode is deleted without a trace before the new cluster starts."""
        leases = self._machine.leases
        return owner in leases.imported or path == leases.table[owner].contender or path in SYSTEM_PATHS

    def _restrict_acl(self, path: str) -> None:
        """Drop the invalid and surplus entries of a znode's ACL. If none is left, only operators have access."""
        acl = self._znodes[path].acl
        kept = tuple(entry for entry in acl if is_storable((entry,)))[:MAX_ACL_ENTRIES]
        self._replace(path, acl=shared(kept or CLOSED))
        what = f"{len(acl) - len(kept):,} entries of the ACL" if kept else "the ACL, so that only operators have access"
        reason = f"an ACL has 1 to {MAX_ACL_ENTRIES} entries with valid ids of world, ip, digest, sasl, x509 or app"
        self.dropped.append(DroppedItem(path, what, reason, "as an operator, set a valid ACL with `coord acl set`"))

    def repair_system_znodes(self) -> None:
        """Repair or drop the znodes below /zookeeper: parents before their children, and the oldest siblings first."""
        for path in sorted(SYSTEM_PATHS):
            self._repair_permanent(path)
        paths = [SYSTEM_ROOT]
        while paths:
            path = paths.pop()
            if path in SYSTEM_PATHS or self._repair_created(path):
                children = self._znodes[path].children or ()
                paths += sorted(children, key=lambda child: (self._znodes[child].czxid, child), reverse=True)

    def _repair_permanent(self, path: str) -> None:
        """Reset the owner, the expiry and the data of a znode that every cluster has. In ZooKeeper, a client may have
        created or written it. The root keeps its data."""
        znode = self._znodes[path]
        fresh = self._accepted.znodes[path]

        if znode.owner:
            self._machine.leases.remove_znode(self._machine.leases.table[znode.owner], path)
        self._tree.indexes.expirable.pop(path, None)
        self._replace(path, owner=0, expiry=NO_EXPIRY, renewed_ms=0)

        data = znode.data or b""
        # ZooKeeper's list of servers is not reported as dropped, because the new cluster replaces it anyway.
        is_configuration = path == CONFIG_PATH and data.startswith((b"server.", b"version="))
        if path != ROOT and data != fresh.data and not is_configuration:
            # An ACL that a client chose for its own /zookeeper/ext must not hide the server's document.
            self._replace(path, data=fresh.data, acl=fresh.acl if path == EXTENSIONS_PATH else znode.acl)
            self.dropped.append(
                DroppedItem(path, _describe_data_size(znode), "this znode belongs to the server", _COPY_ELSEWHERE)
            )

    def _repair_created(self, path: str) -> bool:
        """Drop a client's system znode, or only its data, if a server would refuse it. Return whether the znode
        stays."""
        znode = self._znodes[path]
        remedy = _COPY_ELSEWHERE if system.parse_subtree(path) is None else _SET_AGAIN
        if znode.owner or znode.expiry not in (NO_EXPIRY, AUTOMATIC_EXPIRY):
            refusal: Code | None = Code.BAD_ARGUMENTS
        else:
            refusal = self._refusal(path, znode.data)
            is_useful_without_data = znode.child_count > 0 or path.endswith(STATS)
            if refusal and is_useful_without_data and not self._refusal(path, None):
                self._drop_data(path, explain_refusal(refusal, path), remedy)
                refusal = None
        if refusal:
            self._drop_subtree(path, explain_refusal(refusal, path), remedy)
            return False

        # The remaining system znodes are checked against this one.
        parent_path = parent_of(path)
        childless = replace(self._znodes[path], children=None, child_count=0)
        self._accepted.add(path, childless, parent_path, self._accepted.znodes[parent_path], 0)
        return True

    def _refusal(self, path: str, data: bytes | None) -> Code | None:
        """Return the error code that an operator's create of a system znode would get; None if it would succeed.

        The rules of a policy look at the root of its subtree, so that root is first copied to `_accepted`.
        """
        subtree = path.removeprefix(POLICY_PATH)
        if is_policy_path(path) and subtree in self._znodes and not system.is_system_path(subtree):
            root = self._znodes[subtree]
            if self._is_crdt_data(subtree, data):  # the subtree's data was written after the policy was accepted
                root = replace(root, data=None, children=None, child_count=0)
            self._accepted.znodes[subtree] = root
        return system.refusal(self._accepted, (SUPER,), path, data)

    def _is_crdt_data(self, subtree: str, policy_text: bytes | None) -> bool:
        """Return whether the subtree's znodes can be the result of CRDT writes under this policy."""
        policy = policy_in(policy_text)
        if policy is None or policy.type is None or not self._machine.merging.numbers:
            return False
        znodes = [self._znodes[path] for path in self._walk(subtree)]
        return all(
            not znode.owner and not znode.expiry and is_value_of(policy.type, Value(znode.data, znode.siblings))
            for znode in znodes
        )

    def _drop_data(self, path: str, reason: str, remedy: str) -> None:
        self.dropped.append(DroppedItem(path, _describe_data_size(self._znodes[path]), reason, remedy))
        self._replace(path, data=b"")

    def _drop_subtree(self, root: str, reason: str, remedy: str) -> None:
        paths = list(self._walk(root))
        what = "the znode" if len(paths) == 1 else f"the znode and {len(paths) - 1:,} below it"
        self.dropped.append(DroppedItem(root, what, reason, remedy))
        leases = self._machine.leases
        for path in reversed(paths):
            if owner := self._znodes[path].owner:
                leases.remove_znode(leases.table[owner], path)
            parent = self._znodes[parent_of(path)]
            self._tree.remove(path, parent_of(path), parent, parent.pzxid)

    def _replace(self, path: str, **fields: object) -> None:
        old = self._znodes[path]
        self._znodes[path] = replace(old, body=None, **fields)
        self._tree.indexes.on_changed(path, old, self._znodes[path])

    def _walk(self, root: str) -> Iterator[str]:
        """Yield the paths of a subtree, parents before their children."""
        paths = [root]
        while paths:
            path = paths.pop()
            yield path
            paths += self._znodes[path].children or ()


def _format_path(path: str) -> str:
    return printable(path if len(path) <= _SHOWN_CHARACTERS else f"{path[:_SHOWN_CHARACTERS]}…")


def _describe_data_size(znode: Znode) -> str:
    return f"{len(znode.data or b''):,} bytes of data"
