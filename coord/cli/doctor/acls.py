"""Check by `coord doctor` whether all clients can change the root or the system znodes."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from coord.cli.acl_option import LETTERS, format_acl
from coord.cli.doctor.findings import Finding, ok, warn
from coord_client import ACL, Client
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.policies import POLICY_PATH

RISKS: Final = {
    "/zookeeper": "any client with ADMIN on a znode can give it a policy that escapes its quota",
    POLICY_PATH: "any client with ADMIN on a znode can give it a policy that escapes its quota",
    "/zookeeper/quota": "any client with ADMIN on a subtree can change its quota",
    "/": "any client can store data outside of all quotas, or lock out the other clients",
}
"""Consequence of an open ACL, by path. The root is last: once it is closed, only operators can close the others."""

ALL_CLIENTS: Final = {("world", "anyone"), ("ip", "0.0.0.0/0"), ("ip", "::/0")}


async def read_acls(client: Client) -> dict[str, Sequence[ACL]]:
    """Return the ACLs of the root and the system znodes, except those that do not exist or are hidden from `client`."""
    acls: dict[str, Sequence[ACL]] = {}
    for path in RISKS:
        with suppress(NoAuth, NoNode):
            acls[path], _ = await client.get_acl(path)
    return acls


def check_acls(acls: Mapping[str, Sequence[ACL]]) -> Iterator[Finding]:
    """Judge the result of `read_acls`."""
    open_entries = {path: entry for path, acl in acls.items() for entry in acl if _lets_all_change(entry)}
    for path, entry in open_entries.items():
        closed = "world:anyone:r" if path == "/" else "world:anyone:"
        yield warn(
            f"ACL of {path}",
            f"{path} is open to all ({format_acl(entry)}): {RISKS[path]}",
            f"leave changes to operators: coord acl set {path} {closed}",
        )
    if "/" not in acls and not open_entries:
        yield ok("ACLs", "this client may not read the ACL of the root; run as the superuser to check its entries")
    elif not open_entries:
        yield ok("ACLs", "the root and the system znodes are closed")


def _lets_all_change(entry: ACL) -> bool:
    return (entry.scheme, entry.id) in ALL_CLIENTS and bool(entry.perms & ~LETTERS["r"])
