"""ACL entries on the command line, in the form SCHEME:ID:PERMISSIONS, and in the output of `--json`."""

from collections.abc import Iterable
from typing import Final

import click

from coord.cli.common.parameters import Parsed
from coord_client import ACL
from coord_client._profiles.values import LETTERS, parse_acl


def format_acl(acl: ACL) -> str:
    """Format an entry as ZooKeeper's shell does.

    >>> format_acl(ACL(31, "world", "anyone")), format_acl(ACL(3, "ip", "10.0.0.0/8"))
    ('world:anyone:cdrwa', 'ip:10.0.0.0/8:rw')
    """
    return f"{acl.scheme}:{acl.id}:{_format_permissions(acl)}"


def _format_permissions(acl: ACL) -> str:
    return "".join(letter for letter, bit in LETTERS.items() if acl.perms & bit)


def acl_documents(acls: Iterable[ACL]) -> list[dict[str, str]]:
    """Return ACL entries in the form that `--json` prints, with `permissions` as `LETTERS`."""
    return [{"scheme": acl.scheme, "id": acl.id, "permissions": _format_permissions(acl)} for acl in acls]


acl_entry: Final = Parsed("SCHEME:ID:PERMISSIONS", parse_acl)
acl_option = click.option(
    "--acl", type=acl_entry, multiple=True,
    help="ACL entry for the created znodes, such as auth::cdrwa with --auth; can be repeated.  [default: "
    "--default-acl]",
)  # fmt: skip
