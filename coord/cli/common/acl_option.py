"""ACL entries on the command line, in the form SCHEME:ID:PERMISSIONS, and in the output of `--json`."""

from collections.abc import Iterable
from typing import Final

import click

from coord.cli.common.parameters import Parsed
from coord_client import ACL
from coord_client._profiles.values import parse_acl, split_acl
from coord_protocol.acls import format_permissions


def acl_documents(acls: Iterable[ACL]) -> list[dict[str, str]]:
    """Return ACL entries in the form that `--json` prints, with `permissions` as letters."""
    return [{"scheme": acl.scheme, "id": acl.id, "permissions": format_permissions(acl.perms)} for acl in acls]


class _AclEntry(Parsed[ACL]):
    def split_envvar_value(self, rv: str) -> list[str]:
        return split_acl(rv)


acl_entry: Final = _AclEntry("SCHEME:ID:PERMISSIONS", parse_acl)
acl_option = click.option(
    "--acl", type=acl_entry, multiple=True,
    help="ACL entry for the created znodes, such as auth::cdrwa with --auth; can be repeated.  [default: "
    "--default-acl]",
)  # fmt: skip
