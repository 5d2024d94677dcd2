"""Read all znodes of a subtree."""

from contextlib import suppress
from typing import Final, NamedTuple

from coord.cli.common.progress import Tally
from coord_client import ACL, Client, Stat
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.paths import join

SYSTEM_ROOT: Final = "/zookeeper"


class StoredZnode(NamedTuple):
    """A znode in the cluster."""

    data: bytes
    stat: Stat

    acl: tuple[ACL, ...] | None
    """None if the ACL was not read."""


async def read_subtree(client: Client, root: str, tally: Tally, *, with_acls: bool) -> dict[str, StoredZnode]:
    """Return `root` and its descendants by path; nothing if `root` does not exist. Raises `NoAuth`.

    The result has all writes that were acknowledged before the call. It is not the state of one moment. The servers'
    own znodes in /zookeeper are left out, unless `root` is one of them.
    """
    await client.sync()
    found: dict[str, StoredZnode] = {}
    level = [root]
    next_level: list[str] = []

    async def read(path: str) -> None:
        with suppress(NoNode):
            data, stat = await client.get(path)
            acl = await _read_acl(client, path) if with_acls else None
            names = await client.list_children(path) if stat.num_children else []
            found[path] = StoredZnode(data, stat, acl)
            children = (join(path, name) for name in names)
            next_level.extend(child for child in children if client.session.chroot.to_server(child) != SYSTEM_ROOT)
        tally.done += 1

    with suppress(NoNode):
        tally.update(0, 1 + await client.count_descendants(root))
    while level:
        await for_each(level, read)
        level, next_level = next_level, []
    return found


async def _read_acl(client: Client, path: str) -> tuple[ACL, ...]:
    acl, _ = await client.get_acl(path)
    # Servers replace the hashes by "x" for a client without the permission ADMIN. Such an ACL would admit no user.
    if any(entry.scheme == "digest" and entry.id.endswith(":x") for entry in acl):
        raise NoAuth(path, "its ACL is shown in full only with the permission `a`; --no-acls leaves ACLs out")
    return acl
