"""ACL entries on the command line, in the form SCHEME:ID:PERMISSIONS, and in the output of `--json`."""

import re
from collections.abc import Iterable
from typing import Final

import click

from coord.cli.common.parameters import Parsed
from coord_client import ACL

LETTERS: Final = {"c": 4, "d": 8, "r": 1, "w": 2, "a": 16}
"""Permission bit for each letter: create, delete, read, write, administer."""

_is_hashed = re.compile(r"[^:]*:[A-Za-z0-9+/]{27}=").fullmatch
"""Matches USER:HASH, where HASH is a SHA-1 hash in base64. An ACL with a plain password in place of the hash would lock
out all clients."""


def parse_acl(text: str) -> ACL:
    """Parse an ACL entry. Its id may contain colons.

    Raises `ValueError`. The message does not repeat `text`, which may contain a password.

    >>> parse_acl("ip:10.0.0.0/8:rw")
    ACL(perms=3, scheme='ip', id='10.0.0.0/8')
    """
    match = re.fullmatch("([^:]+):(.*):([cdrwa]*)", text, re.DOTALL)
    if match is None:
        raise ValueError("expected SCHEME:ID:PERMISSIONS with permissions of cdrwa, like world:anyone:r")
    scheme, name, letters = match.groups()
    if scheme == "digest" and not _is_hashed(name):
        raise ValueError(
            "expected digest:USER:HASH:PERMISSIONS; use auth::PERMISSIONS with --auth"
            " digest:USER:PASSWORD, or make USER:HASH with `coord digest USER`"
        )
    return ACL(sum(LETTERS[letter] for letter in set(letters)), scheme, name)


def format_acl(acl: ACL) -> str:
    """Format an entry as ZooKeeper's shell does.

    >>> format_acl(ACL(31, "world", "anyone")), format_acl(ACL(3, "ip", "10.0.0.0/8"))
    ('world:anyone:cdrwa', 'ip:10.0.0.0/8:rw')
    """
    return f"{acl.scheme}:{acl.id}:{''.join(letter for letter, bit in LETTERS.items() if acl.perms & bit)}"


def acl_documents(acls: Iterable[ACL]) -> list[dict[str, str]]:
    """Return ACL entries in the form that `--json` prints, with `permissions` as `LETTERS`."""
    return [{"scheme": acl.scheme, "id": acl.id, "permissions": format_acl(acl).rpartition(":")[2]} for acl in acls]


acl_entry: Final = Parsed("SCHEME:ID:PERMISSIONS", parse_acl)
acl_option = click.option(
    "--acl", type=acl_entry, multiple=True,
    help="ACL entry for the created znodes, such as auth::cdrwa with --auth; can be repeated.  [default: "
    "--default-acl]",
)  # fmt: skip
