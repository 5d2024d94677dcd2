"""Checks a znode's ACL before a `put` with an ACL, where the servers cannot check it together with the write."""

from collections.abc import Sequence
from typing import Final, Protocol

from coord_protocol.acls import is_within_acl
from coord_protocol.errors import NoAuth, NodeExists
from coord_protocol.records import ACL, Permission, Stat

_SHOWS_ACL: Final = Permission.READ | Permission.ADMIN


class AclReader(Protocol):
    """The part of a client that the check uses."""

    async def get_acl(self, path: str) -> tuple[tuple[ACL, ...], Stat]: ...

    async def who_am_i(self) -> list[tuple[str, str]]: ...


def wider_acl_error(path: str) -> NodeExists:
    """Return the error for a znode whose ACL would expose the data."""
    remedy = "change its ACL with set_acl first, or leave out `acl`"
    return NodeExists(path, remedy, summary="the znode exists with an ACL that grants more than `acl`")


async def require_within_acl(client: AclReader, path: str, acl: Sequence[ACL]) -> None:
    """Raise `NodeExists` if the znode's ACL grants more than `acl`. Raises `NoNode` and `NoAuth`."""
    try:
        stored, _ = await client.get_acl(path)
    except NoAuth:
        # The znode may be write-only. That is the requested protection only if `acl` hides it from this client too.
        own = {_hide_hash(ACL(0, *identity)) for identity in await client.who_am_i()}
        for entry in acl:
            is_own = entry.scheme in ("auth", "world") or _hide_hash(entry._replace(perms=0)) in own
            if is_own and entry.perms & _SHOWS_ACL:
                raise
        return

    limit = [entry for entry in acl if entry.scheme != "auth"]
    if len(limit) < len(acl):
        identities = [identity for identity in await client.who_am_i() if identity[0] != "ip"]
        limit += [_hide_hash(ACL(e.perms, *identity)) for e in acl if e.scheme == "auth" for identity in identities]

    # The servers hide the hash of the client's own digests, and of all digests from a client without ADMIN.
    if any(_is_hidden(entry) for entry in stored):
        limit = [_hide_hash(entry) for entry in limit]
    known_ids = {entry.id for entry in limit}
    shown = [entry if entry.id in known_ids else _hide_hash(entry) for entry in stored]

    # An additional digest with the same user name has another password.
    public = [entry for entry in limit if entry.scheme == "world"]
    private = [entry for entry in shown if not is_within_acl([entry], public)]
    has_other_password = sum(map(_is_hidden, private)) > sum(map(_is_hidden, limit))
    if has_other_password or not is_within_acl(shown, limit):
        raise wider_acl_error(path)


def _hide_hash(entry: ACL) -> ACL:
    """Return an entry as getACL shows it to a client without ADMIN."""
    if entry.scheme != "digest":
        return entry
    return entry._replace(id=f"{entry.id.partition(':')[0]}:x")


def _is_hidden(entry: ACL) -> bool:
    return entry.scheme == "digest" and entry.id.endswith(":x")
