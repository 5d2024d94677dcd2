"""Find out whether the cluster can take the changes of an import, before any of them is written."""

from collections.abc import Sequence
from contextlib import suppress

from coord.admin.requests import request_size
from coord.cli.export_import.changes import Difference
from coord.cli.export_import.crdts import check_default_acl
from coord.cli.export_import.document import Content
from coord.cli.export_import.operations import Write, build_creation, build_writes, in_batches, list_operations
from coord.cli.export_import.timers import require_delays, require_ttls
from coord.core.state.znodes.acl import is_admissible
from coord.core.state.znodes.system import has_meaning, is_system_path
from coord.core.state.znodes.znode import SYSTEM_ROOT
from coord_client import ACL, Check, Client
from coord_protocol.errors import (
    BadArguments,
    Code,
    NoAuth,
    NoNode,
    RequestTooLarge,
    error_for,
)
from coord_protocol.paths import MAX_DEPTH, MAX_PATH_LENGTH, is_valid_path
from coord_protocol.policies import explain_refusal


async def check_changes(client: Client, changes: Sequence[Difference]) -> None:
    """Raise an error for an invalid path or ACL, a znode that is too large, a timer that the cluster cannot set, or an
    unknown CRDT subtree. Change nothing."""
    await check_default_acl(client, changes)
    for change in changes:
        if change.new is not None:
            _check_path(client, change.path, change.new, is_new=change.old is None)
        _check_acl(client, change.path, change.new_acl)

    if with_ttls := [change.path for change in changes if change.new_ttl_ms]:
        await require_ttls(client, with_ttls[0])
    if delayed := [change.path for change in changes if change.new_due_ms is not None]:
        await require_delays(client, delayed[0])

    for batch in in_batches(client, build_writes(client, changes), lambda write: write.size):
        _check_size(client, batch)
        with suppress(NoNode, NoAuth):  # a server refuses a transaction with a CRDT znode before it applies any check
            await client.transaction(*(Check(write.path) for write in batch))


def check_creation(client: Client, path: str, content: Content) -> None:
    """Raise an error if a znode has an invalid path or ACL, or is too large to be created by one transaction."""
    _check_path(client, path, content, is_new=True)
    _check_acl(client, path, content.acl)
    _check_size(client, [build_creation(client, path, content)])


def _check_path(client: Client, path: str, content: Content, *, is_new: bool) -> None:
    server_path = client.session.chroot.to_server(path)
    if is_new and server_path == SYSTEM_ROOT:
        raise BadArguments(path, summary="belongs to the servers; remove it from the file, or import into another path")
    if not client.session.has_extensions:
        return
    if not is_valid_path(server_path):
        limits = f"{MAX_DEPTH} components and {MAX_PATH_LENGTH:,} characters, including a chroot"
        raise BadArguments(path, summary=f"a path has at most {limits}; shorten it, or import into a shorter path")
    if is_system_path(server_path) and (content.ttl_ms or not has_meaning(server_path, content.data)):
        raise BadArguments(path, summary=explain_refusal(Code.BAD_ARGUMENTS, server_path))


def _check_acl(client: Client, path: str, acl: Sequence[ACL] | None) -> None:
    if client.session.has_extensions and not is_admissible(acl or ()):
        raise error_for(Code.INVALID_ACL, path, "correct its ACL in the file, or add --no-acls")


def _check_size(client: Client, batch: Sequence[Write]) -> None:
    size = request_size(list_operations(batch))
    if size > client.session.max_request_bytes:
        raise RequestTooLarge(batch[0].path, size, client.session.max_request_bytes)
