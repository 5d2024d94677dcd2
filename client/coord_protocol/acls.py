"""The rules that derive one ACL from another, and that compare two ACLs. The servers apply them, and so does a client
whose server is too old for them. This module also has the letters in which an ACL's permissions are written."""

from collections.abc import Sequence
from typing import Final

from coord_protocol.records import ACL, OPEN_ACL_UNSAFE, Permission

PERMISSION_LETTERS: Final = {
    "c": int(Permission.CREATE),
    "d": int(Permission.DELETE),
    "r": int(Permission.READ),
    "w": int(Permission.WRITE),
    "a": int(Permission.ADMIN),
}
"""Permission bit for each letter, in the order of ZooKeeper's shell."""

_ALL: Final = int(Permission.ALL)
_MANAGES_CHILDREN: Final = int(Permission.CREATE | Permission.DELETE)
_ANYONE: Final = ("world", "anyone")


def format_permissions(permissions: int) -> str:
    """Return the letters for the permissions of an ACL entry.

    >>> format_permissions(Permission.ALL), format_permissions(Permission.READ | Permission.WRITE)
    ('cdrwa', 'rw')
    """
    return "".join(letter for letter, bit in PERMISSION_LETTERS.items() if permissions & bit)


def derive_child_acl(parent: Sequence[ACL]) -> tuple[ACL, ...]:
    """Return the ACL that `INHERITED_ACL` stands for below a znode with the ACL `parent`.

    An identity that may create or delete the children gets all permissions, as it has on an open child. Otherwise a
    client could take a lock, and not release it. The other entries stay unchanged. This rule is part of the log's
    format, because each member applies it.

    >>> [entry.perms for entry in derive_child_acl([ACL(4, "sasl", "ann"), ACL(1, "world", "anyone")])]
    [31, 1]
    >>> derive_child_acl([ACL(31, "sasl", "ann"), ACL(4, "world", "anyone")]) == OPEN_ACL_UNSAFE
    True
    """
    entries = [ACL(_ALL, entry.scheme, entry.id) if entry.perms & _MANAGES_CHILDREN else entry for entry in parent]
    if not entries or OPEN_ACL_UNSAFE[0] in entries:  # an empty ACL permits everything
        return OPEN_ACL_UNSAFE
    return tuple(dict.fromkeys(entries))


def is_within_acl(acl: Sequence[ACL], limit: Sequence[ACL]) -> bool:
    """Return whether `limit` grants each permission of `acl`, either to the same identity or to all clients.

    >>> is_within_acl([ACL(1, "sasl", "ann")], [ACL(1, "world", "anyone")])
    True
    >>> is_within_acl([ACL(3, "sasl", "ann")], [ACL(1, "sasl", "ann"), ACL(2, "sasl", "bob")])
    False
    """
    granted: dict[tuple[str, str], int] = {}
    for perms, scheme, name in limit:
        granted[scheme, name] = granted.get((scheme, name), 0) | perms

    for perms, scheme, name in acl or OPEN_ACL_UNSAFE:
        allowed = granted.get((scheme, name), 0) | granted.get(_ANYONE, 0)
        if perms & _ALL & ~allowed:
            return False
    return True
