"""`coord digest`: the digest of a password, for the super user and for ACLs."""

import os
import sys

import click

from coord.core.state.znodes.acl import digest_of


@click.command()
@click.argument("user")
def digest(*, user: str) -> None:
    """Print USER:DIGEST for a password, which is typed at the terminal, or is the first line of stdin.

    \b
        (umask 077; coord digest super > FILE)               for `coord serve --super-digest-file FILE`
        coord acl set /app "digest:$(coord digest bob):r"    for an ACL

    Clients then authenticate with digest:USER:PASSWORD, in COORD_AUTH or in the `auth` of a profile. The digest is
    ZooKeeper's, SHA-1 without a salt: use a long random password.
    """
    if not user or ":" in user or not user.isprintable():
        raise click.BadParameter("expected a name without a colon; the password is read from stdin", param_hint="USER")
    if sys.stdin.isatty():
        password = os.fsencode(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    else:
        password = sys.stdin.buffer.readline().rstrip(b"\r\n")
    if not password:
        raise click.UsageError("the password is empty; write it to stdin")
    click.echo(digest_of(user.encode() + b":" + password))
