"""Transactions of recipes that also create their missing parents."""

from collections.abc import Sequence
from typing import NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Committed, Extension, Op, commit, has_ephemeral
from coord_protocol.extensions.znodes import EnsurePathRequest
from coord_protocol.paths import parent_of
from coord_protocol.requests import CreateMode, OpCode


class Parent(NamedTuple):
    """A znode that a transaction needs. If it is missing, it is created with its missing ancestors."""

    path: str

    mode: CreateMode = CreateMode.AUTOMATIC
    """By default, the servers delete these znodes some time after their last child, unless a client has written data or
    an ACL to them. An ordinary container would be deleted with the data that an application has stored in it."""

    ttl_ms: int = 0


async def commit_below(client: BaseClient, parent: Parent, operations: Sequence[Op | Extension]) -> Committed:
    """Create `parent` if it is missing, and apply `operations`. A missing chroot becomes a persistent znode.

    This is one transaction, which needs coord's servers.

    An ephemeral znode is created in the session of this call or not at all, so that the recipe knows its owner.
    """
    first = build_parent_operations(client, parent)
    is_session_bound = has_ephemeral(operations)
    return await commit(client.session, client.default_acl, operations, first=first, is_session_bound=is_session_bound)


def build_parent_operations(client: BaseClient, parent: Parent) -> list[Extension]:
    """Return the operations with which coord's servers create `parent` and the client's chroot, if they are missing."""
    operations = []
    if client.session.chroot.path:
        chroot = Parent("/", mode=CreateMode.PERSISTENT)
        operations.append(_build_ensure_path(client, chroot))
    ancestor = Parent(parent_of(parent.path))
    if parent.ttl_ms and ancestor.path != "/":  # the servers would create persistent ancestors, which outlive the TTL
        operations.append(_build_ensure_path(client, ancestor))
    operations.append(_build_ensure_path(client, parent))
    return operations


def _build_ensure_path(client: BaseClient, parent: Parent) -> Extension:
    def record(path: str) -> EnsurePathRequest:
        return EnsurePathRequest(path, b"", client.default_acl, parent.mode, parent.ttl_ms)

    return Extension(parent.path, OpCode.ENSURE_PATH, record)
