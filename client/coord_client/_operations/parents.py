"""Transactions of recipes that also create their missing parents."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Committed, Extension, Op, commit, has_ephemeral
from coord_client._session.request import Request
from coord_protocol.errors import NodeExists, NoNode
from coord_protocol.extensions import EnsurePathRequest
from coord_protocol.paths import parent_of
from coord_protocol.requests import CreateMode, OpCode


class Parent(NamedTuple):
    """A znode that a transaction needs. If it is missing, it is created with `data`, and with its missing ancestors."""

    path: str
    data: bytes = b""

    mode: CreateMode = CreateMode.AUTOMATIC
    """By default, the servers delete these znodes some time after their last child, unless a client has written data or
    an ACL to them. An ordinary container would be deleted with the data that an application has stored in it."""

    ttl_ms: int = 0


async def commit_below(
    client: BaseClient, parent: Parent, operations: Sequence[Op | Extension], *, then: Sequence[Request] = ()
) -> Committed:
    """Create `parent` if it is missing, and apply `operations`. A missing chroot becomes a persistent znode.

    On coord, this is one transaction, and `then` are reads to send directly behind it (`Session.call`). On ZooKeeper,
    the parents are persistent, and are created after a first attempt has failed.

    An ephemeral znode is created in the session of this call or not at all, so that the recipe knows its owner.
    """
    session = client.session
    send = partial(commit, session, client.default_acl, operations, is_bound=has_ephemeral(operations))
    if not session.has_extensions:
        await session.wait_connected()
    if session.has_extensions:
        return await send(first=ensuring(client, parent), then=then)
    try:
        return await send()
    except NoNode:
        if await client.exists(parent.path) is None:
            await client.ensure_path(parent_of(parent.path))
            with suppress(NodeExists):
                await client.create(parent.path, parent.data)
    return await send()


def ensuring(client: BaseClient, parent: Parent) -> list[Extension]:
    """Return the operations with which coord's servers create `parent` and the client's chroot, if they are missing."""
    needed = [Parent("/", mode=CreateMode.PERSISTENT), parent] if client.session.chroot.path else [parent]
    return [_ensure(client, each) for each in needed]


def _ensure(client: BaseClient, parent: Parent) -> Extension:
    def record(path: str) -> EnsurePathRequest:
        return EnsurePathRequest(path, parent.data, client.default_acl, parent.mode, parent.ttl_ms)

    return Extension(parent.path, OpCode.ENSURE_PATH, record)
