"""Creation of a znode with its missing parents."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord_client.connection import Request
from coord_client.transaction import Check, Create, Op
from coord_protocol.errors import BadArguments, NoAuth, NodeExists, NoNode
from coord_protocol.paths import parent_of
from coord_protocol.records import ACL
from coord_protocol.requests import CreateRequest, ExistsRequest, OpCode

if TYPE_CHECKING:
    from coord_client.client import Client


async def ensure_path(client: Client, chroot: str, path: str, acl: tuple[ACL, ...]) -> None:
    """Create `path`, which is relative to the client's chroot, and its missing parents."""
    try:
        await client.create(path, acl=acl)
    except NodeExists:
        return
    except NoAuth:
        await _require(client, chroot if path == "/" else chroot + path)
    except NoNode:
        if path == "/":
            # "/" is the chroot here. Its parents have no path relative to it.
            await _make_chroot(client, chroot, acl)
            return
        await ensure_path(client, chroot, parent_of(path), acl)
        await ensure_path(client, chroot, path, acl)


async def create_in_containers(client: Client, create: Create, *more: Op, acl: tuple[ACL, ...] | None = None) -> str:
    """Apply `create` and `more`, and return the new znode's path. Missing parents become containers with `acl`.

    All of it is one transaction, because servers never delete a container that has not had a child. A missing chroot
    becomes a persistent znode. So do the parents if the servers do not know `Create.automatic`: an ordinary container
    would be deleted with the data that an application has stored in it.
    """
    creates = [create]
    has_automatic = bool(client.session.extensions)
    while True:
        if not has_automatic:
            creates = [one._replace(automatic=False) for one in creates]
        try:
            return str((await client.multi([*creates, *more]))[len(creates) - 1])
        except NoNode as error:
            parent = parent_of(creates[0].path)
            if error.op_index != 0 or Check(parent) in more:  # creating a checked parent would defeat the check
                raise
            if parent == "/":
                await client.ensure_path("/")
            else:
                creates.insert(0, Create(parent, acl=acl, automatic=True))
        except BadArguments:
            if not creates[0].automatic:
                raise
            has_automatic = False  # some members have an earlier release
        except NodeExists as error:
            if len(creates) == 1 or error.op_index != 0:
                raise
            del creates[0]  # another client has created this parent in the meantime


async def _make_chroot(client: Client, chroot: str, acl: tuple[ACL, ...]) -> None:
    parts = chroot.split("/")
    for length in range(2, len(parts) + 1):
        path = "/".join(parts[:length])
        try:
            await client.session.call(Request(OpCode.CREATE, CreateRequest(path, b"", acl, 0).encode(), path))
        except NodeExists:
            continue
        except NoAuth:
            await _require(client, path)


async def _require(client: Client, full: str) -> None:
    """Raise `NoAuth` unless `full` exists: servers check the parent's ACL before they look for the znode."""
    body = ExistsRequest(full, watch=False).encode()
    try:
        await client.session.call(Request(OpCode.EXISTS, body, full, is_repeatable=True))
    except NoNode:
        path = client.session.watches.shown(full)
        raise NoAuth(path, "it does not exist, and its parent's ACL does not let this client create it") from None
