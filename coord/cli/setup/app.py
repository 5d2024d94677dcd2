"""`coord app`: give an application its subtree, its quota and its credentials.

An application's only credential is its certificate, whose subject is its identity in ACLs. So a new application changes
no file of a server.

Both commands store a new certificate before they change the cluster, so each identity in an ACL is on the disk. `add`
uses a temporary name, and a second try continues with the identity of the first try. Each try of `rekey` makes a new
identity, because an intruder may have read or written any file in the application's folder.
"""

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.exit_codes import ExitCode, Failure, checking_arguments, errors_as_exit_codes
from coord.cli.common.parameters import Duration, Parsed
from coord.cli.setup.certificates import identity_in
from coord.cli.setup.folder import (
    CLIENT_CERTIFICATE,
    PROFILE,
    client_files,
    create_folder,
    folder_option,
    load_authority,
    locked,
    read_operator_profile,
    refuse_existing,
    rename,
    replace_file,
)
from coord.cli.znodes.quota import LIMIT, NO_USAGE, SIZE, limits_text
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH, STATS
from coord_client import ACL, OPEN_ACL_UNSAFE, Client, Create
from coord_client._profiles.values import check_servers, parse_acl
from coord_client._runtime.concurrency import for_each
from coord_client.renewal import tls_files
from coord_protocol.errors import NoNode
from coord_protocol.paths import join

# The defaults leave room for several applications in the Helm chart's default limit of the state.
DEFAULT_MAX_ZNODES: Final = 10_000
DEFAULT_MAX_BYTES: Final = "16MiB"
START_TIMEOUT: Final = 30.0  # seconds; the members may have been started just before the command


def parse_name(text: str) -> str:
    """Check the name of an application, which becomes the name of a znode, of a folder, and of a certificate."""
    if not re.fullmatch(r"[a-z0-9][a-z0-9_-]{0,39}", text):
        raise ValueError(f"{text!r}: expected up to 40 lower-case letters, digits, - and _, with no - or _ first")
    if f"/{text}" in ("/zookeeper", LIMITS, STATS):
        raise ValueError(f"{text!r} is the name of a system znode; choose another name")
    return text


_name_argument: Final = click.argument("name", type=Parsed("NAME", parse_name))
_via_option: Final = click.option(
    "--via", type=Parsed("HOST:PORT", check_servers),
    help="Reach the cluster at this address, such as a forwarded port at localhost.",
)  # fmt: skip
_timeout_option: Final = click.option(
    "--timeout", type=Duration(min=0, min_open=True), default=START_TIMEOUT, show_default=True,
    help="Seconds to find a server.",
)  # fmt: skip


@click.group()
def app() -> None:
    """Give an application its subtree, its quota and its credentials, in a cluster of `coord init`.

    These commands use the clients' CA and the operator's profile in the cluster's folder. They need the package
    cryptography.
    """


@app.command()
@_name_argument
@folder_option
@click.option(
    "--max-znodes", type=LIMIT, default=DEFAULT_MAX_ZNODES, show_default=True, metavar="N", help="Quota of znodes."
)
@click.option(
    "--max-bytes", type=SIZE, default=DEFAULT_MAX_BYTES, show_default=True, metavar="SIZE", help="Quota of data."
)
@_via_option
@_timeout_option
def add(*, name: str, folder: Path, max_znodes: int, max_bytes: int, via: str | None, timeout: float) -> None:
    """Create the subtree /NAME with a quota, write the folder FOLDER/apps/NAME, and print the path of its profile.

    The application uses the profile with COORD_PROFILE=PATH or `connect(profile=PATH)`. Its paths are then relative to
    /NAME, and only the application and operators can use the znodes that it creates.

    Exits with 1 if the folder, the subtree or its quota exists. After an interruption, run the command again.
    """
    own, pending = folder / "apps" / name, folder / "apps" / f"{name}.pending"
    root, quota = f"/{name}", f"{QUOTA_PATH}/{name}"
    limits = limits_text(max_znodes=max_znodes, max_bytes=max_bytes)

    async def create(client: Client) -> None:
        await client.sync()  # the server must know the result of an earlier try
        if await client.exists(root):
            if pending.exists() and tuple((await client.get_acl(root))[0]) == _acl_of(pending / CLIENT_CERTIFICATE):
                return
            raise Failure(
                f"{root} exists already, and was not changed; choose another name, or give that subtree new credentials"
                f" with `coord app rekey {name}`",
                ExitCode.NO,
            )
        if await client.exists(quota + LIMITS) or await client.exists(quota + STATS):
            remedy = f"{_how_to_undo(root)}; otherwise remove the quota with `coord quota clear {root}`"
            raise Failure(f"{root} has a quota already; {remedy}", ExitCode.NO)
        if not pending.exists():
            create_folder(pending, files)
        inherited = OPEN_ACL_UNSAFE  # with this ACL, a system znode inherits the ACL of its parent
        await client.transaction(
            Create(root, acl=_acl_of(pending / CLIENT_CERTIFICATE)),
            Create(quota + LIMITS, limits, acl=inherited),
            Create(quota + STATS, NO_USAGE, acl=inherited),
        )

    with errors_as_exit_codes(OSError):
        authority = load_authority(folder, "clients")
        refuse_existing(own, f"{_how_to_undo(root)}, which needs no new credentials; otherwise choose another name")
        servers, cluster = _cluster_in(folder, via, timeout)
        files = client_files(authority, name, servers + root)
        cluster.follow(create, writes=True)
        rename(pending, own)
    click.echo(own / PROFILE)


@app.command()
@_name_argument
@folder_option
@_via_option
@_timeout_option
def rekey(*, name: str, folder: Path, via: str | None, timeout: float) -> None:
    """Replace the leaked or lost credentials of an application, and print the path of its profile.

    The command writes a new certificate to FOLDER/apps/NAME, and replaces the ACL of each znode in /NAME. Afterwards
    the new certificate has all permissions there, and all other clients have none. Stop the application first.

    After an interruption, run the command again.
    """
    own, root = folder / "apps" / name, f"/{name}"

    async def replace_identity(client: Client) -> None:
        await client.sync()
        if await client.exists(root) is None:
            remedy = f"{_how_to_undo(root)}; otherwise create the application with `coord app add {name}`"
            raise Failure(f"{root} does not exist; {remedy}", ExitCode.NO)
        if own.exists():
            replace_file(own / CLIENT_CERTIFICATE, files[CLIENT_CERTIFICATE])
        else:
            create_folder(own, files)
        await _replace_acls(client, root, _acl_of(own / CLIENT_CERTIFICATE))

    with errors_as_exit_codes(OSError):
        authority = load_authority(folder, "clients")
        servers, cluster = _cluster_in(folder, via, timeout)
        files = client_files(authority, name, servers + root)
        with locked(folder):
            cluster.follow(replace_identity, writes=True)
    click.echo(own / PROFILE)


def _how_to_undo(root: str) -> str:
    return (
        f"if {root} was deleted by mistake, find the moment with `coord history {root} --recursive`, and bring it back"
        " with `coord export --at` and `coord import --live`"
    )


def _cluster_in(folder: Path, via: str | None, timeout: float) -> tuple[str, ClusterOptions]:
    """Return the servers in the operator's profile, and the options with which this command connects."""
    profile = read_operator_profile(folder)
    with checking_arguments():
        tls = tls_files(profile.get("tls_ca"), profile.get("tls_cert"), profile.get("tls_key"))
    return profile["servers"], ClusterOptions(via or profile["servers"], profile["auth"], timeout=timeout, tls=tls)


def _acl_of(certificate: Path) -> tuple[ACL, ...]:
    """Return the ACL that gives all permissions to a certificate's client, and none to other clients."""
    return (parse_acl(f"x509:{identity_in(certificate)}:cdrwa"),)


async def _replace_acls(client: Client, root: str, acl: tuple[ACL, ...]) -> None:
    """Replace the ACLs of a subtree. A znode is listed after its ACL is replaced, so that a client with the old
    credentials cannot add a child that the list lacks."""
    found = [root]

    async def replace(path: str) -> None:
        with suppress(NoNode):
            await client.set_acl(path, acl)
            found.extend([join(path, name) for name in await client.get_children(path, in_pages=True)])

    while found:
        level, found = found, []
        await for_each(level, replace)
