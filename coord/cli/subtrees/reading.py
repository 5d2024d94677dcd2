"""Read all znodes of a subtree.

A scan reads one znode after the other, so it can see a part of a transaction. To get the state of one moment, the
changes since the start of the scan are applied to its result, as ZooKeeper does with its fuzzy snapshots.
"""

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.progress import Tally
from coord.core.state.acl import ADMIN, permits
from coord_client import ACL, Client, Stat
from coord_client._operations.changes import HistoryCursor
from coord_client._runtime.concurrency import for_each
from coord_client._session.connection import ANSWER_OFFSET, Request
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.extensions import ChangeRecord
from coord_protocol.paths import join, parent_of
from coord_protocol.records import EventType
from coord_protocol.requests import GetDataRequest, GetDataResponse, OpCode

SYSTEM_ROOT: Final = "/zookeeper"

STEP_ZNODES: Final = 2000
"""Znodes that a scan reads before it fetches the latest changes, which the server keeps only for a while."""

MAX_SCANS: Final = 5
"""Limit for the scans of a ZooKeeper. It has no history of changes, so two scans in a row must agree."""


class StoredZnode(NamedTuple):
    """A znode in the cluster."""

    data: bytes | None
    stat: Stat

    acl: tuple[ACL, ...] | None
    """None if the ACL was not read."""


async def read_subtree(client: Client, root: str, tally: Tally, *, with_acls: bool) -> dict[str, StoredZnode]:
    """Return `root` and its descendants by path; nothing if `root` does not exist. Raises `NoAuth`.

    The result has all writes that were acknowledged before the call. It is not the state of one moment. The servers'
    own znodes in /zookeeper are left out, unless `root` is one of them.
    """
    await client.sync()
    steps = _scan(client, root, tally, with_acls=with_acls)
    return {path: znode async for step in steps for path, znode in step.items()}


async def read_moment(client: Client, root: str, tally: Tally, *, with_acls: bool) -> dict[str, StoredZnode]:
    """Like `read_subtree`, but the persistent znodes and their data are the state of one moment."""
    await client.sync()
    session = client.session
    if not session.has_extensions:
        return await _read_until_unchanged(client, root, tally, with_acls=with_acls)
    cursor = HistoryCursor(
        session, session.chroot.to_server(root), session.last_zxid, is_recursive=True, omits_data=False
    )
    found: dict[str, StoredZnode] = {}
    changes: list[ChangeRecord] = []
    async for step in _scan(client, root, tally, with_acls=with_acls):
        found |= step
        end = session.last_zxid
        while cursor.after < end:
            changes += (await cursor.read()).changes
    _replay(client, root, found, (change for change in changes if change.zxid <= cursor.after))
    if with_acls:
        await _add_missing_acls(client, root, found)
    return found


async def _scan(client: Client, root: str, tally: Tally, *, with_acls: bool) -> AsyncIterator[dict[str, StoredZnode]]:
    """Yield the znodes of a subtree, up to `STEP_ZNODES` at a time."""
    found: dict[str, StoredZnode] = {}
    waiting = [root]

    async def read(path: str) -> None:
        with suppress(NoNode):
            znode = await _get(client, path)
            acl = await _read_acl(client, path) if with_acls else None
            names = await client.list_children(path) if znode.stat.num_children else []
            found[path] = StoredZnode(znode.data, znode.stat, acl)
            children = (join(path, name) for name in names)
            waiting.extend(child for child in children if client.session.chroot.to_server(child) != SYSTEM_ROOT)
        tally.done += 1

    with suppress(NoNode):
        tally.update(0, 1 + await client.count_descendants(root))
    while waiting:
        step = waiting[-STEP_ZNODES:]
        del waiting[-STEP_ZNODES:]
        await for_each(step, read)
        yield found
        found = {}


def _replay(client: Client, root: str, found: dict[str, StoredZnode], changes: Iterable[ChangeRecord]) -> None:
    """Apply changes to the result of a scan, which may already contain some of them."""
    replayed: set[str] = set()
    for change in changes:
        path = client.session.chroot.to_client(change.path)
        parent_path = parent_of(path)
        if path != root and (parent_path not in found or change.path == SYSTEM_ROOT):
            continue  # the znode is a system znode, or a later change deletes its parent
        old = found.pop(path, None)
        if change.type != EventType.DELETED:
            acl = old.acl if old and old.stat.czxid == change.stat.czxid else None
            found[path] = StoredZnode(change.data, change.stat, acl)
            replayed.add(path)
        if path == root or change.type == EventType.DATA_CHANGED:
            continue
        stat = found[parent_path].stat
        if parent_path in replayed or change.zxid > stat.pzxid:
            children = stat.num_children + (1 if change.type == EventType.CREATED else -1)
            stat = stat._replace(cversion=stat.cversion + 1, num_children=children, pzxid=change.zxid)
            found[parent_path] = found[parent_path]._replace(stat=stat)
            replayed.add(parent_path)


async def _add_missing_acls(client: Client, root: str, found: dict[str, StoredZnode]) -> None:
    """Read the ACLs of the znodes that the scan has not seen. A znode that is deleted by now gets its parent's ACL."""

    async def read(path: str) -> None:
        with suppress(NoNode):
            found[path] = found[path]._replace(acl=await _read_acl(client, path))

    missing = sorted(path for path, znode in found.items() if znode.acl is None)
    await for_each(missing, read)
    for path in missing:
        if found[path].acl is None:
            if path == root:
                raise NoNode(root)
            found[path] = found[path]._replace(acl=found[parent_of(path)].acl)


async def _read_until_unchanged(client: Client, root: str, tally: Tally, *, with_acls: bool) -> dict[str, StoredZnode]:
    def writes(znodes: Mapping[str, StoredZnode]) -> set[tuple[str, int]]:
        return {(path, znode.stat.mzxid) for path, znode in znodes.items() if not znode.stat.ephemeral_owner}

    found: dict[str, StoredZnode] = {}
    for _ in range(MAX_SCANS):
        previous, found = found, await read_subtree(client, root, tally, with_acls=with_acls)
        if not (changed := writes(previous) ^ writes(found)):
            return found
    message = f"{min(changed)[0]}: keeps changing, and ZooKeeper cannot show the state of one moment; stop its writers"
    raise Failure(message, ExitCode.NO)


async def _get(client: Client, path: str) -> GetDataResponse:
    """Read a znode. `Client.get` would turn null into empty data."""
    full = client.session.chroot.to_server(path)
    request = Request(OpCode.GET_DATA, GetDataRequest(full, watch=False).encode(), full, is_repeatable=True)
    return GetDataResponse.decode((await client.session.call(request)).frame, ANSWER_OFFSET)


async def _read_acl(client: Client, path: str) -> tuple[ACL, ...]:
    acl, _ = await client.get_acl(path)
    # Servers replace all hashes by "x" for a client without the permission ADMIN. But a client can also store an "x".
    hashes = {entry.id.partition(":")[2] for entry in acl if entry.scheme == "digest"}
    if hashes == {"x"} and not permits(acl, ADMIN, tuple(await client.who_am_i())):
        raise NoAuth(path, "its ACL is shown in full only with the permission `a`; --no-acls leaves ACLs out")
    return acl
