"""The parents that `coord put --parents` and `coord import` create for a znode with an ACL of its own.

The permission to delete a znode comes from its parent's ACL. Below a parent with the default ACL, another client could
therefore replace a protected znode. The znode's own ACL does not suit a parent either: it may forbid all children.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from coord_client import ACL, CREATOR_ALL_ACL, Client
from coord_protocol.errors import NoAuth, NodeExists
from coord_protocol.paths import parent_of
from coord_protocol.records import Permission

_CAN_REPLACE: Final = Permission.WRITE | Permission.DELETE | Permission.ADMIN
_HARMLESS: Final = int(Permission.READ | Permission.CREATE)


async def create_guarding_parents(client: Client, path: str, acl: Sequence[ACL]) -> None:
    """Create the missing parents of a znode with `acl`, so that only the znode's owners can delete the znode.

    Other clients keep the permissions to list the parents and to add children, if the default ACL gives them these.
    """
    owners = await _find_owners(client, acl)
    if not owners:
        await client.ensure_path(parent_of(path))
        return

    # With a chroot, even the root may be missing.
    missing = []
    with suppress(NoAuth):  # an ancestor that the client may not read exists
        while path != "/" and await client.exists(path := parent_of(path)) is None:
            missing.append(path)

    for parent in reversed(missing):
        try:
            if parent == "/":
                await client.ensure_path(parent)
            else:
                await client.create(parent)
        except NodeExists:
            continue
        # Only the servers know the inherited ACL. The version fails if another client has changed it meanwhile.
        default, _ = await client.get_acl(parent)
        others = [entry._replace(perms=entry.perms & _HARMLESS) for entry in default if entry.perms & _HARMLESS]
        await client.set_acl(parent, [*owners, *others], version=0)


async def _find_owners(client: Client, acl: Sequence[ACL]) -> list[ACL]:
    """Return entries with all permissions for this client's login, and for each identity that may change the znode.

    Return no entries if all clients may change the znode.
    """
    owners = [entry._replace(perms=int(Permission.ALL)) for entry in acl if entry.perms & _CAN_REPLACE]
    if any(entry.scheme == "world" for entry in owners):
        return []
    if any(scheme not in ("ip", "super") for scheme, _ in await client.who_am_i()):
        owners += CREATOR_ALL_ACL
    return list(dict.fromkeys(owners))
