"""The single operations on the tree. Each function checks an operation, and then applies it.

Each function returns an error `Code` (see `outcomes`), or the result. A refused operation changes nothing. The
order of the checks is part of the protocol, because it decides which of two errors a client gets. The order is the same
as in ZooKeeper. Operations are checked here, when the command is applied, so that they see all earlier changes.

A path that names an existing znode is valid, because only valid paths can be created, so the syntax of a path is
checked only if the znode does not exist.

Each operation reports its path to `Indexes.note_access`. A change below /zookeeper must pass `system.refusal`. A change
that adds memory must pass `Tree.refuses`, which checks the quotas and the limit of the state.

Create, delete and set_data make a cheap test before they call `note_access`, `permits` and `is_system_path`. The three
calls would add 0.24 µs, 2.4 % of a pipelined write (measured).
"""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from coord.core.state.log.commands import AUTOMATIC, CONTAINER, EPHEMERAL, SEQUENTIAL, TTL_MODES
from coord.core.state.log.feature_levels import PROTECTION_LEVEL
from coord.core.state.outcomes import Created
from coord.core.state.sessions.leases import Lease, Leases, Session
from coord.core.state.znodes import system
from coord.core.state.znodes.acl import ADMIN, CREATE, DELETE, OPEN, READ, SUPER, WRITE, Acl, fix_up, inherit, permits
from coord.core.state.znodes.applications import has_holders, may_reach, session_may_write
from coord.core.state.znodes.sizes import count_overhead
from coord.core.state.znodes.system import is_system_path
from coord.core.state.znodes.tree import SYSTEM_PATHS, Tree
from coord.core.state.znodes.znode import (
    APPS_PATH,
    AUTOMATIC_EXPIRY,
    CONTAINER_EXPIRY,
    MAX_INT32,
    MIN_INT32,
    NEAR_OVERFLOW,
    NO_EXPIRY,
    ROOT,
    SYSTEM_ROOT,
    Expiry,
    Znode,
    wrap32,
)
from coord_protocol.errors import Code
from coord_protocol.extensions.znodes import ANY_ZXID
from coord_protocol.paths import MAX_DEPTH, MAX_SEQUENCE, is_valid_path, join, parent_of, with_sequence
from coord_protocol.queues import ITEM_MARK
from coord_protocol.records import INHERITED_ACL
from coord_protocol.requests import ANY_VERSION, MAX_ZNODE_TTL_MS

_LAST_PLAIN_MODE: Final = SEQUENTIAL | EPHEMERAL


def create(
    tree: Tree,
    leases: Leases,
    session: Session,
    path: str,
    data: bytes | None,
    acl: Acl,
    mode: int,
    ttl_ms: int,
    zxid: int,
    time_ms: int,
    lease: Lease | None = None,
) -> Created | Code:
    """Apply create, create2, createContainer, createTTL or createWithLease.

    An ephemeral znode belongs to `lease`, or else to the session. `ttl_ms` is used only by the modes with a TTL.
    """
    if tree.indexes.policies is not None:
        tree.indexes.note_access(path)

    # The mode decides the znode's expiry and owner.
    owner = renewed_ms = 0
    expiry = NO_EXPIRY
    if not 0 <= mode <= _LAST_PLAIN_MODE:  # a container, an automatic parent, or a znode with a TTL
        if mode not in tree.feature_levels.modes:
            return Code.BAD_ARGUMENTS
        expiry = _choose_expiry(mode, ttl_ms)
        if expiry == NO_EXPIRY:
            return Code.BAD_ARGUMENTS
        renewed_ms = tree.clock_ms if mode in TTL_MODES else 0
        mode &= SEQUENTIAL
    owning_lease = (lease or session) if mode & EPHEMERAL else None

    # Check the request, and the permission on the parent.
    before_slash, slash, _ = path.rpartition("/")
    is_printable_ascii = path.isascii() and path.isprintable()
    if not slash or (not is_printable_ascii and "\0" in path):
        return Code.BAD_ARGUMENTS
    parent_path = before_slash or "/"
    if acl is not OPEN:
        fixed = choose_acl(tree, session, parent_path, acl)
        if fixed is None:
            return Code.INVALID_ACL
        acl = fixed
    znodes = tree.znodes
    parent = znodes.get(parent_path)
    if parent is None:
        return Code.NO_NODE
    if parent.acl is not OPEN and not permits(parent.acl, CREATE, session.identities):
        return Code.NO_AUTH

    # Append the sequence number, and check the final path.
    if mode & SEQUENTIAL:
        if (numbered := with_sequence(path, parent.creates)) is None:
            return Code.BAD_ARGUMENTS
        path = numbered
        tree.indexes.note_access(path)
    # The frontend's check misses two cases: a sequence number turns /shop into /shop0000000007, and the subtree can be
    # adopted after the frontend has accepted the request.
    if (mode & SEQUENTIAL or owning_lease) and APPS_PATH in znodes and not session_may_write(znodes, session, path):
        return Code.NO_AUTH
    # The parent exists, so only the name must be checked. For most names these quick conditions suffice (0.6 µs less
    # than `is_valid_path`, about 5 % of a pipelined create; measured). The exceptions are: names that end like "", "."
    # or ".."; "//name", whose parent seems to be the root; and paths that are long enough to be too deep.
    if (
        not is_printable_ascii or before_slash == "/" or path[-1] in "/." or len(path) > MAX_DEPTH
    ) and not is_valid_path(path):
        return Code.BAD_ARGUMENTS
    if path in znodes:
        return Code.NODE_EXISTS
    if parent.owner:
        return Code.NO_CHILDREN_FOR_EPHEMERALS

    # System znodes have their own rules. Other znodes must fit the limits, and only merges write to CRDT subtrees.
    if SYSTEM_ROOT in path and is_system_path(path):
        if acl is OPEN or not system.administers(znodes, ROOT, session.identities):
            acl = parent.acl
        refusal = _system_refusal(tree, leases, session, path, data, acl)
        if refusal or owning_lease is not None or expiry:
            return refusal or Code.BAD_ARGUMENTS
    elif tree.refuses(path, leases.fixed_time_bytes, 1, len(data or b""), count_overhead(path, acl)):
        return Code.QUOTA_EXCEEDED
    elif tree.indexes.policies is not None and tree.indexes.policies.is_crdt(path):
        return Code.BAD_ARGUMENTS

    # All checks have passed.
    if owning_lease is not None:
        owner = owning_lease.id
        leases.add_znode(owning_lease, path)
    due_ms = tree.clock_ms if ITEM_MARK in path else 0  # a queue item is due from its creation
    znode = Znode.new(data, acl, zxid, time_ms, owner, expiry, renewed_ms, due_ms)
    tree.add(path, znode, parent_path, parent, zxid)
    return Created(path, znode)


def choose_acl(tree: Tree, session: Session, parent_path: str, requested: Acl) -> Acl | None:
    """Return the ACL that a child of `parent_path` gets if a session requests `requested`; None if that is invalid."""
    if requested is not INHERITED_ACL or tree.feature_levels.active < PROTECTION_LEVEL:
        return fix_up(requested, session.identities)

    parent = tree.znodes.get(parent_path)
    if parent is None or parent.acl is OPEN or not passes_on_acl(tree.znodes, parent_path):
        return OPEN
    return inherit(parent.acl)


def passes_on_acl(znodes: Mapping[str, Znode], path: str) -> bool:
    """Return whether the children of a znode can inherit its ACL.

    The root's ACL only decides who may create subtrees. System znodes have a rule of their own. An application's
    boundary protects its znodes, and ACLs would only use up its quota.
    """
    return path != ROOT and not is_system_path(path) and may_reach(znodes, "", path)


def _choose_expiry(mode: int, ttl_ms: int) -> Expiry:
    """Return the expiry of a container, an automatic parent or a znode with a TTL; `NO_EXPIRY` for an invalid TTL."""
    if mode == CONTAINER:
        return CONTAINER_EXPIRY
    if mode == AUTOMATIC:
        return AUTOMATIC_EXPIRY
    return Expiry(ttl_ms) if 0 < ttl_ms <= MAX_ZNODE_TTL_MS else NO_EXPIRY


def _system_refusal(
    tree: Tree, leases: Leases, session: Session, path: str, data: bytes | None, acl: Acl
) -> Code | None:
    """Return the error code if a session may not create this system znode; otherwise None."""
    if refusal := system.refusal(tree, session.identities, path, data):
        return refusal
    if parent_of(path) == APPS_PATH and has_holders(leases, path.removeprefix(APPS_PATH)):
        return Code.NOT_EMPTY
    if SUPER in session.identities:  # an operator must be able to set a quota even at a limit
        return None
    if tree.refuses(path, leases.fixed_time_bytes, 1, len(data or b""), count_overhead(path, acl)):
        return Code.QUOTA_EXCEEDED
    return None


def delete(tree: Tree, leases: Leases, session: Session, path: str, version: int, zxid: int) -> Znode | Code:
    """Apply delete. Return the deleted znode."""
    if tree.indexes.policies is not None:
        tree.indexes.note_access(path)
    before_slash, slash, _ = path.rpartition("/")
    if not slash or "\0" in path or path in SYSTEM_PATHS:
        return Code.BAD_ARGUMENTS

    znodes = tree.znodes
    parent_path = before_slash or "/"
    parent = znodes.get(parent_path)
    if parent is None:
        return Code.NO_NODE
    if parent.acl is not OPEN and not permits(parent.acl, DELETE, session.identities):
        return Code.NO_AUTH

    znode = znodes.get(path)
    if znode is None:
        return Code.NO_NODE
    if ANY_VERSION != version != znode.version:
        return Code.BAD_VERSION
    if znode.child_count:
        return Code.NOT_EMPTY
    if SYSTEM_ROOT in path and is_system_path(path):
        if refusal := system.refusal(tree, session.identities, path, None):
            return refusal
    elif tree.indexes.policies is not None and tree.indexes.policies.is_crdt(path):
        return Code.BAD_ARGUMENTS

    if znode.owner:
        leases.remove_znode(leases.table[znode.owner], path)
    tree.remove(path, parent_path, parent, zxid)
    return znode


def set_data(
    tree: Tree, leases: Leases, session: Session, path: str, data: bytes | None, version: int, zxid: int, time_ms: int
) -> Znode | Code:
    """Apply setData."""
    if tree.indexes.policies is not None:
        tree.indexes.note_access(path)
    old = tree.znodes.get(path)
    if old is None:
        return Code.NO_NODE if is_valid_path(path) else Code.BAD_ARGUMENTS
    acl = old.acl
    if acl is not OPEN and not permits(acl, WRITE, session.identities):
        return Code.NO_AUTH

    growth = len(data or b"") - len(old.data or b"")
    is_system = SYSTEM_ROOT in path and is_system_path(path)
    if is_system:
        if refusal := system.refusal(tree, session.identities, path, data):
            return refusal
    elif growth > 0 and tree.refuses(path, leases.fixed_time_bytes, data_bytes=growth):
        return Code.QUOTA_EXCEEDED
    elif tree.indexes.policies is not None and tree.indexes.policies.is_crdt(path):
        return Code.BAD_ARGUMENTS
    if ANY_VERSION != version != old.version:
        return Code.BAD_VERSION

    version = old.version + 1 if old.version != MAX_INT32 else MIN_INT32
    renewed_ms = tree.clock_ms if old.expiry else 0
    znode = replace(
        old, data=data, mzxid=zxid, mtime_ms=time_ms, version=version, renewed_ms=renewed_ms, body=None, siblings=None
    )
    tree.znodes[path] = znode
    # `on_changed` takes 1.1 µs, a tenth of a pipelined write (measured), and most writes change no derived value.
    if growth or is_system or version == NEAR_OVERFLOW:
        tree.indexes.on_changed(path, old, znode)
    return znode


def set_acl(tree: Tree, leases: Leases, session: Session, path: str, acl: Acl, version: int) -> Znode | Code:
    """Apply setACL. It changes only ACL and aversion, and none of ZooKeeper's watches fires."""
    tree.indexes.note_access(path)
    znodes = tree.znodes
    old = znodes.get(path)
    if old is None and not is_valid_path(path):
        return Code.BAD_ARGUMENTS
    fixed = choose_acl(tree, session, parent_of(path), acl)
    if fixed is None:
        return Code.INVALID_ACL
    if old is None:
        return Code.NO_NODE

    if not permits(old.acl, ADMIN, session.identities):
        return Code.NO_AUTH
    if is_system_path(path) and not system.administers(znodes, ROOT, session.identities):
        return Code.NO_AUTH
    growth = count_overhead(path, fixed) - count_overhead(path, old.acl)
    # An operator must be able to repair an ACL even at a limit.
    if SUPER not in session.identities and tree.refuses(path, leases.fixed_time_bytes, overhead_bytes=growth):
        return Code.QUOTA_EXCEEDED
    if ANY_VERSION != version != old.aversion:
        return Code.BAD_VERSION

    aversion = wrap32(old.aversion + 1)
    znode = replace(old, acl=fixed, aversion=aversion, body=None)
    znodes[path] = znode
    tree.indexes.on_changed(path, old, znode)
    return znode


def raise_sequence(tree: Tree, session: Session, path: str, creates: int, zxid: int) -> Znode | Code:
    """Apply raiseSequence, inside a multi: see `RaiseSequenceRequest`."""
    tree.indexes.note_access(path)
    old = tree.znodes.get(path)
    if old is None:
        return Code.NO_NODE if is_valid_path(path) else Code.BAD_ARGUMENTS

    is_created_by_this_multi = old.czxid == zxid
    if not is_created_by_this_multi and not permits(old.acl, ADMIN, session.identities):
        return Code.NO_AUTH
    if path == ROOT and SUPER not in session.identities:  # a root without sequence numbers cannot be replaced
        return Code.NO_AUTH
    if (
        creates > MAX_SEQUENCE
        or is_system_path(path)
        or (tree.indexes.policies is not None and tree.indexes.policies.is_crdt(path))
    ):
        return Code.BAD_ARGUMENTS
    if creates < old.creates:
        return Code.BAD_VERSION

    znode = replace(old, creates=creates, mzxid=zxid, body=None)
    tree.replace_counters(path, znode)
    return znode


def check(tree: Tree, session: Session, path: str, version: int) -> Code | None:
    """Apply check, inside a multi. Return None if the znode has this version."""
    tree.indexes.note_access(path)
    znode = tree.znodes.get(path)
    if znode is None:
        return Code.NO_NODE if is_valid_path(path) else Code.BAD_ARGUMENTS
    if not permits(znode.acl, READ, session.identities):
        return Code.NO_AUTH
    if ANY_VERSION != version != znode.version:
        return Code.BAD_VERSION
    return None


def check_children(tree: Tree, session: Session, path: str, pzxid: int, mzxids: Mapping[str, int]) -> Code | None:
    """Apply checkChildren, inside a multi: see `CheckChildrenRequest`. A missing znode counts as having zxid 0."""
    if (refusal := check(tree, session, path, ANY_VERSION)) not in (None, Code.NO_NODE):
        return refusal
    actual_pzxid = 0 if refusal is Code.NO_NODE else tree.znodes[path].pzxid
    if pzxid not in (ANY_ZXID, actual_pzxid):
        return Code.BAD_VERSION

    for name, mzxid in mzxids.items():
        if "/" in name:
            return Code.BAD_ARGUMENTS
        child = join(path, name)
        if (refusal := check(tree, session, child, ANY_VERSION)) not in (None, Code.NO_NODE):
            return refusal
        actual_mzxid = 0 if refusal is Code.NO_NODE else tree.znodes[child].mzxid
        if mzxid != actual_mzxid:
            return Code.BAD_VERSION
    return None
