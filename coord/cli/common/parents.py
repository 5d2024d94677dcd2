"""The parents that `coord put --parents` and `coord import` create for a znode with an ACL of its own.

The permission to delete a znode comes from its parent's ACL. Below a parent with the default ACL, another client could
therefore replace a protected znode. The znode's own ACL does not suit a parent either: it may forbid all children.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from coord_client import ACL, CREATOR_ALL_ACL, OPEN_ACL_UNSAFE, Client
from coord_protocol.errors import NoAuth, NodeExists
from coord_protocol.paths import parent_of
from coord_protocol.records import Permission

_CAN_REPLACE: Final = Permission.WRITE | Permission.DELETE | Permission.ADMIN
_HARMLESS: Final = int(Permission.READ | Permission.CREATE)


async def create_guarding_parents(client: Client, path: str, acl: Sequence[ACL]) -> None:
    """Create the missing parents of a znode with `acl`, so that only the znode's owners can delete the znode.

    Other clients keep the permissions to list the parents and to add children, if the default ACL gives them these.
    """
    writers = [entry._replace(perms=int(Permission.ALL)) for entry in acl if entry.perms & _CAN_REPLACE]
    logins = [identity for identity in await client.who_am_i() if identity[0] not in ("ip", "super")]
    if any(entry.scheme == "world" for entry in writers) or not (writers or logins):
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
        await client.set_acl(parent, _restrict(default, writers, logins), version=0)


def _restrict(default: Sequence[ACL], writers: Sequence[ACL], logins: Sequence[tuple[str, str]]) -> list[ACL]:
    """Return a parent's ACL in which only the znode's writers and this client can delete children.

    No identity gains a permission, because the parent's later children would inherit it.
    """
    if default == OPEN_ACL_UNSAFE:
        owners = [*writers, *(CREATOR_ALL_ACL if logins else ())]
        return [*dict.fromkeys(owners), ACL(_HARMLESS, "world", "anyone")]

    def is_owner(entry: ACL) -> bool:
        name = entry.id.partition(":")[0] if entry.scheme == "digest" else entry.id  # as `who_am_i` reports it
        is_own = (entry.scheme, name) in logins if logins else entry.scheme == "ip"
        return is_own or entry in writers

    return [entry if is_owner(entry) else entry._replace(perms=entry.perms & _HARMLESS) for entry in default]
