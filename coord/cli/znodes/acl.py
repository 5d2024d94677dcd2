"""`coord acl`: show or replace a znode's ACL, and print the digest of a password."""

import json
import os
import sys
from codecs import BOM_UTF8

import click

from coord.cli.common.acl_option import acl_documents, acl_entry
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.exit_codes import Failure
from coord.cli.common.formatting import quantity
from coord.cli.common.lines import print_lines, read_line
from coord.cli.common.parameters import TEXT, VERSION, json_option
from coord.cli.common.progress import progress_bar
from coord.cli.common.work import or_as_operator
from coord.cli.common.znode_documents import stat_document
from coord.cli.common.znode_paths import path_argument
from coord.cli.znodes.subtree_acl import Others, SubtreeAclChange
from coord.core.state.znodes.acl import digest_of, fix_up
from coord.core.state.znodes.system import is_system_path
from coord_client import ACL, Client, Stat
from coord_client._profiles.values import format_acl
from coord_protocol.requests import ANY_VERSION


@click.group()
def acl() -> None:
    """Show or replace a znode's ACL, which controls what each client may do with the znode.

    Entries use ZooKeeper's form SCHEME:ID:PERMISSIONS. The permissions are any of the letters cdrwa: create children,
    delete children, read, write, and administer the ACL. Examples:

    \b
        world:anyone:r            all clients may read
        world:anyone:             no permissions: only operators have access
        auth::cdrwa               the identity given by --auth may do everything
        ip:10.0.0.0/8:rw          by address
        digest:ann:HASH:cdrwa     by password

    Operators bypass all ACLs, so they can repair a wrong one. On a server's machine, root and the server's user are
    operators. Elsewhere, use the operator's profile, or set COORD_AUTH=digest:super:PASSWORD and use COORD_PROFILE
    instead of --profile.
    """


@acl.command()
@path_argument
@json_option
@cluster_options
def get(cluster: ClusterOptions, *, path: str, as_json: bool) -> None:
    """Print the ACL entries, one per line, in the form that `acl set` accepts."""
    entries, stat = cluster.read(or_as_operator(lambda client: client.get_acl(path)))
    if as_json:
        click.echo(json.dumps({"path": path, "acl": acl_documents(entries), "aversion": stat.aversion}))
    else:
        print_lines(map(format_acl, entries))


@acl.command(name="set")
@path_argument
@click.argument("entries", type=acl_entry, nargs=-1, required=True, metavar="SCHEME:ID:PERMISSIONS…")
@click.option(
    "--version",
    type=VERSION,
    help="Replace only if the ACL has this version (`aversion` of `coord get --stat`); otherwise exit with 1.",
)
@click.option("-r", "--recursive", is_flag=True, help="Also give the descendants the ACL that they would now inherit.")
@click.option(
    "--others",
    type=click.Choice(["keep", "replace"]),
    help="With -r: keep or replace the ACLs that are not inherited from PATH.",
)
@json_option
@cluster_options
def set_(
    cluster: ClusterOptions,
    *,
    path: str,
    entries: tuple[ACL, ...],
    version: int | None,
    recursive: bool,
    others: Others | None,
    as_json: bool,
) -> None:
    """Replace all entries and print the ACL's new version. Without -r, the children keep their ACLs.

    With -r, the command first reads the subtree. If a descendant has neither the old nor the new inherited ACL, the
    command lists it, changes nothing and exits with 1, unless --others is given. PATH changes after its descendants, so
    an interrupted run can be repeated. Unless you are an operator, you need the permissions r and a in both ACLs.

    -r deletes the paths of released locks. The path of a held lock gets the new ACL, and is then permanent.
    """
    server_path = cluster.chroot + path
    passes_on_acl = server_path != "/" and not is_system_path(server_path)
    if others and not recursive:
        raise click.UsageError("--others requires --recursive")
    if recursive and not passes_on_acl:
        raise click.UsageError(f"the children of {path} do not inherit its ACL; leave out -r, or name a subtree")

    expected_version = ANY_VERSION if version is None else version
    digests = tuple((scheme, digest_of(text.encode())) for scheme, text in cluster.auth if scheme == "digest")

    async def write(client: Client) -> Stat:
        # The server replaces the scheme `auth` by the session's identities. A session on the operator socket has no
        # credentials, so this command makes the replacement itself.
        # That is impossible for a SASL login, because only the server knows the login's name.
        new_acl = entries
        if not client.session.handshake.credentials and not cluster.logins:
            new_acl = fix_up(entries, digests) or entries
        return await client.set_acl(path, new_acl, expected_version)

    if recursive:
        stat = _change_subtree(cluster, SubtreeAclChange(path, entries, expected_version, others, digests))
    else:
        stat = cluster.write(or_as_operator(write))
        if stat.num_children:
            remedy = "; to change them too, set the earlier ACL again, and add --recursive" if passes_on_acl else ""
            click.echo(f"note: the children keep their ACLs{remedy}", err=True)

    if as_json:
        click.echo(json.dumps({"path": path, **stat_document(stat)}))
    else:
        click.echo(stat.aversion)


def _change_subtree(cluster: ClusterOptions, change: SubtreeAclChange) -> Stat:
    try:
        with progress_bar("changing ACLs", change.tally.read):
            return cluster.run(change.run, writes=True)
    except Failure as error:
        if not change.changed:
            raise
        state = f"changed at least {quantity(change.changed, 'ACL')} before this error; repeat the command to finish"
        raise Failure(f"{error.message}\n{state}", error.exit_code) from None


@acl.command(short_help="Print the digest of a password, for the super user or an ACL.")
@click.argument("user", type=TEXT)
def digest(*, user: str) -> None:
    """Print USER:DIGEST for a password that is typed at the terminal or read from the first line of stdin.

    \b
        (umask 077; coord acl digest super > FILE)               for `coord serve --super-digest-file FILE`
        coord acl set /app "digest:$(coord acl digest bob):r"    for an ACL

    Clients then authenticate with digest:USER:PASSWORD, in COORD_AUTH or in the `auth` of a profile. The digest is
    ZooKeeper's unsalted SHA-1, so use a long random password.
    """
    if not user or ":" in user or not user.isprintable():
        raise click.BadParameter("expected a name without a colon; the password is read from stdin", param_hint="USER")

    if sys.stdin.isatty():
        try:
            password = os.fsencode(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
        except UnicodeDecodeError:
            raise click.UsageError("the password is not UTF-8; set PYTHONUTF8=0, or write it to stdin") from None
    elif click.get_current_context().find_object(ClusterOptions):  # inside `coord shell`
        raise click.UsageError("commands in the shell cannot read stdin: run `coord acl digest` outside")
    else:
        password = read_line(sys.stdin.buffer).removeprefix(BOM_UTF8).rstrip(b"\r\n")

    if not password:
        raise click.UsageError("the password is empty; write it to stdin")
    if b"\0" in password:  # no option, variable or profile could give such a password
        raise click.UsageError("the password contains a NUL byte, as UTF-16 text does; write it to stdin as UTF-8")
    click.echo(digest_of(user.encode() + b":" + password))
