"""`coord app`: give an application its subtree, its quota and its credentials.

An application's only credential is its certificate, whose subject is in the application's record
(`coord.core.state.znodes.applications`). So a new application changes no file of a server.

`add` and `rekey` store a new certificate before they change the cluster, so each admitted certificate is on the disk.
`add` uses a temporary name, and a second try continues with the certificate of the first try. Each try of `rekey` makes
a new subject, because an intruder may have read or written any file in the application's folder.
"""

import json
import os
import re
import shlex
import shutil
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Final

import click
from click.core import ParameterSource

from coord.cli.common.cluster import ClusterOptions, json_option
from coord.cli.common.exit_codes import ExitCode, Failure, checking_arguments, errors_as_exit_codes
from coord.cli.common.parameters import Duration, Parsed
from coord.cli.common.tables import PlainTable
from coord.cli.common.znode_documents import format_id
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
from coord.core.state.znodes.applications import NAME_PREFIX, record_of
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH, STATS
from coord.core.state.znodes.znode import APPS_PATH
from coord_client import Client, Create, Set
from coord_client._profiles.values import check_servers, parse_acl
from coord_client.renewal import tls_files
from coord_protocol.errors import NoNode, NotEmpty
from coord_protocol.paths import is_within
from coord_protocol.printable import printable

# The defaults leave room for several applications in the Helm chart's default limit of the state.
DEFAULT_MAX_ZNODES: Final = 30_000  # released locks count for 10 s, so 2,000 locks/s need 20,000 znodes
DEFAULT_MAX_BYTES: Final = "16MiB"
PENDING: Final = ".pending"  # ends the name of the folder of an unfinished `add`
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

    These commands use the clients' CA and the operator's profile in the cluster's folder.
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
    /NAME, and only the application and operators can use the znodes there, whatever their ACLs allow.

    Exits with 1 if the folder, the subtree or its quota exists. After an interruption, run the command again.
    """
    own, pending = folder / "apps" / name, folder / "apps" / f"{name}{PENDING}"
    root, quota = f"/{name}", f"{QUOTA_PATH}/{name}"
    limits = limits_text(max_znodes=max_znodes, max_bytes=max_bytes)
    start_anew = f"otherwise choose another name, or end that application first with {_quote(f'app remove {name}')}"

    async def create(client: Client) -> None:
        await client.sync()  # the server must know the result of an earlier try
        admitted = await _admitted_subject(client, name)
        if await client.exists(root):
            if pending.exists() and admitted == _subject_in(pending):
                return
            rekey = _quote(f"app rekey {name} --adopt" if admitted is None else f"app rekey {name}")
            remedy = f"choose another name, or shut out its present clients and give it new credentials with {rekey}"
            raise Failure(f"{root} exists already, and was not changed; {remedy}", ExitCode.NO)
        if await client.exists(quota + LIMITS) or await client.exists(quota + STATS):
            remedy = f"{_how_to_undo(root)}; otherwise remove the quota with `coord quota clear {root}`"
            raise Failure(f"{root} has a quota already; {remedy}", ExitCode.NO)
        if admitted:
            raise Failure(f"the application {name} exists already; {_how_to_undo(root)}; {start_anew}", ExitCode.NO)
        if not pending.exists():
            create_folder(pending, files)
        await client.transaction(
            Create(root, acl=[parse_acl(f"app:{name}:cdrwa")]),
            (Create if admitted is None else Set)(record_of(name), _subject_in(pending)),
            Create(quota + LIMITS, limits),
            Create(quota + STATS, NO_USAGE),
        )

    with errors_as_exit_codes(OSError):
        authority = load_authority(folder, "clients")
        refuse_existing(own, f"{_how_to_undo(root)}, which needs no new credentials; {start_anew}")
        servers, cluster = _cluster_in(folder, via, timeout)
        files = client_files(authority, NAME_PREFIX + name, servers + root)
        with locked(folder):
            cluster.write(create)
            rename(pending, own)
    click.echo(own / PROFILE)


@app.command()
@_name_argument
@folder_option
@click.option("--adopt", is_flag=True, help="Also accept a subtree that has never belonged to an application.")
@_via_option
@_timeout_option
def rekey(*, name: str, folder: Path, adopt: bool, via: str | None, timeout: float) -> None:
    """Replace the leaked or lost credentials of an application, and print the path of its profile.

    The command writes all files of FOLDER/apps/NAME again, and admits the new certificate in place of the old one. That
    ends all sessions and leases of the application. Data and ACLs stay as they are. Copy the folder to the
    application's hosts afterwards. After an interruption, run the command again.

    With --adopt, the command makes any existing subtree /NAME an application. That shuts out the subtree's other
    clients, and sets no quota. Stop those clients first: the command exits with 1 while a session or lease holds
    anything in the subtree, such as a lock, a queue item or an ephemeral znode.
    """
    own, root = folder / "apps" / name, f"/{name}"

    async def replace_identity(client: Client) -> None:
        await client.sync()
        if await client.exists(root) is None:
            remedy = f"{_how_to_undo(root)}; otherwise create the application with {_quote(f'app add {name}')}"
            raise Failure(f"{root} does not exist; {remedy}", ExitCode.NO)
        admitted = await _admitted_subject(client, name)
        if admitted is None and not adopt:
            remedy = "to give all its data to a new application, and to shut out its other clients, add --adopt"
            raise Failure(f"{root} belongs to no application, and was not changed; {remedy}", ExitCode.NO)

        had_folder = own.exists()
        if had_folder:
            for file, content in files.items():
                replace_file(own / file, content)
        else:
            create_folder(own, files)

        if admitted is not None:
            await client.set(record_of(name), _subject_in(own))
            return
        try:
            await client.create(record_of(name), _subject_in(own))
        except NotEmpty:
            if not had_folder:
                shutil.rmtree(own)
            reason = await _describe_holder(client, root)
            raise Failure(f"{root} is in use, and was not adopted: {reason}", ExitCode.NO) from None

    with errors_as_exit_codes(OSError):
        authority = load_authority(folder, "clients")
        servers, cluster = _cluster_in(folder, via, timeout)
        files = client_files(authority, NAME_PREFIX + name, servers + root)
        with locked(folder):
            cluster.write(replace_identity)
            shutil.rmtree(own.with_suffix(PENDING), ignore_errors=True)
    click.echo(own / PROFILE)


@app.command()
@_name_argument
@folder_option
@_via_option
@_timeout_option
def remove(*, name: str, folder: Path, via: str | None, timeout: float) -> None:
    """End the access of an application, with all its sessions and leases, and delete the folder FOLDER/apps/NAME.

    The subtree /NAME and its quota stay, and only operators can use them. The command prints how to delete them. Until
    then, `coord app rekey NAME` brings the application back. Exits with 1 if there is no such application.
    """
    own = folder / "apps" / name

    async def empty_record(client: Client) -> None:
        await client.sync()
        if await _admitted_subject(client, name):
            await client.set(record_of(name), b"")  # without a record, only ACLs would protect the data
        elif not own.exists():  # otherwise an earlier try was interrupted
            raise Failure(f"there is no application {name}; see {_quote('app list')}", ExitCode.NO)

    with errors_as_exit_codes(OSError):
        _, cluster = _cluster_in(folder, via, timeout)
        with locked(folder):
            cluster.write(empty_record)
            shutil.rmtree(own.with_suffix(PENDING), ignore_errors=True)
            if own.exists():
                shutil.rmtree(own)
    commands = f"`coord rm --recursive /{name}` and `coord quota clear /{name}`"
    click.echo(f"note: the data of {name} is kept; to delete it, run {commands} with the operator's profile", err=True)


@app.command(name="list")
@folder_option
@json_option
@_via_option
@_timeout_option
def list_applications(*, folder: Path, as_json: bool, via: str | None, timeout: float) -> None:
    """List the applications, with the number of their sessions, and the state of their certificates in FOLDER/apps.

    A certificate is `admitted`, `refused`, `unreadable` or `missing`. The cluster refuses the folder's certificate
    after an interrupted rekey, and after the restore of an older backup. `coord app rekey` admits a new certificate.
    """

    async def read(client: Client) -> list[dict[str, object]]:
        await client.sync()
        sessions = Counter(info.application for info in await client.leases.list("session", with_znodes=False))
        folders = [file.parent.name for file in folder.glob(f"apps/*/{CLIENT_CERTIFICATE}")]
        stored = {name for name in folders if "." not in name}  # a temporary name has a dot
        names = await client.get_children(APPS_PATH) if await client.exists(APPS_PATH) else []
        rows: list[dict[str, object]] = []
        for name in sorted({*names, *stored}):
            admitted = await _admitted_subject(client, name)
            if admitted or name in stored:
                state = _state_of(folder / "apps" / name, admitted) if name in stored else "missing"
                rows.append({"name": name, "sessions": sessions[name], "certificate": state})
        return rows

    with errors_as_exit_codes(OSError):
        rows = _cluster_in(folder, via, timeout)[1].read(read, is_list=True)
    if as_json:
        click.echo(json.dumps(rows))
    elif not rows:
        click.echo("There are no applications.", err=True)
    else:
        table = PlainTable("name", "sessions", "certificate")
        for row in rows:
            table.add_row(*map(str, row.values()))
        table.print()
        if any(row["certificate"] != "admitted" for row in rows):
            risk = "unless the state is `admitted`, the cluster may admit an older certificate, which may have leaked"
            click.echo(f"warning: {risk}; run {_quote('app rekey NAME')} or {_quote('app remove NAME')}", err=True)


async def _describe_holder(client: Client, root: str) -> str:
    """Return a message that names a session or lease with a znode in the subtree, and says how to end it."""
    remedy = "stop the subtree's clients, and run the command again"
    for holder in await client.leases.list():
        for path in holder.znodes:
            if is_within(path, root):
                holder_id = format_id(holder.lease_id)
                return (
                    f"{holder.kind} {holder_id} {holder.name!r} holds {printable(path)}; {remedy}. If the {holder.kind}"
                    f" outlives its client, end it with `coord {holder.kind} revoke {holder_id}`"
                )
    return f"a client held a znode there a moment ago; {remedy}"


def _state_of(own: Path, admitted: bytes | None) -> str:
    """Return the state of the certificate in an application's folder. `admitted` is the data of its record."""
    with suppress(Failure, OSError, ValueError):  # a damaged subject raises ValueError
        return "admitted" if _subject_in(own) == admitted else "refused"
    return "unreadable"


def _quote(command: str) -> str:
    """Return a `coord app` command for a message, with the options that select the running command's cluster."""
    given = click.get_current_context().params
    options = [f"--{name} {shlex.quote(str(given[name]))}" for name in ("folder", "via") if given[name]]
    return f"`coord {command} {' '.join(options)}`"


def _how_to_undo(root: str) -> str:
    return (
        f"if {root} was deleted by mistake, use the operator's profile to find the moment with `coord history {root}"
        " --recursive`, and to bring it back with `coord export --at` and `coord import --live`"
    )


def _cluster_in(folder: Path, via: str | None, timeout: float) -> tuple[str, ClusterOptions]:
    """Return the servers in the operator's profile, and the options with which this command connects."""
    chosen = os.environ.get("COORD_PROFILE")
    is_default = click.get_current_context().get_parameter_source("folder") is ParameterSource.DEFAULT
    if chosen and is_default and not Path(chosen).resolve().is_relative_to(folder.resolve()):
        raise click.UsageError(f"COORD_PROFILE is not in {folder}, so it may mean another cluster; pass --folder")
    profile = read_operator_profile(folder)
    with checking_arguments():
        tls = tls_files(profile.get("tls_ca"), profile.get("tls_cert"), profile.get("tls_key"))
    return profile["servers"], ClusterOptions(via or profile["servers"], profile["auth"], timeout=timeout, tls=tls)


def _subject_in(own: Path) -> bytes:
    """Return the data of the record that admits the certificate in an application's folder."""
    return identity_in(own / CLIENT_CERTIFICATE).encode()


async def _admitted_subject(client: Client, name: str) -> bytes | None:
    """Return the data of an application's record, which is empty after `remove`; None without a record."""
    with suppress(NoNode):
        return (await client.get(record_of(name)))[0]
    return None
