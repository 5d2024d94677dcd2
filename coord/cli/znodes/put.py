"""`coord put`: write a znode's data, or create a znode."""

import json
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import IO, Final

import click

from coord.cli.common.acl_option import acl_option
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.lines import print_lines
from coord.cli.common.parameters import VERSION, Duration, TakesNegativeValue, json_option
from coord.cli.common.parents import create_guarding_parents
from coord.cli.common.work import Work
from coord.cli.common.znode_documents import stat_document
from coord.cli.common.znode_paths import znode_path
from coord.core.config import LARGEST_FRAME_BYTES, MAX_FRAME_BYTES
from coord.core.state.znodes.acl import digest_of, fix_up, shown_to
from coord_client import ACL, OPEN_ACL_UNSAFE, Client, Stat
from coord_client._operations.policies import read_crdt_type
from coord_protocol.errors import NoNode, NotReadOnly
from coord_protocol.paths import parent_of, validate_path
from coord_protocol.process_text import as_utf8
from coord_protocol.requests import ANY_VERSION, MAX_ZNODE_TTL_MS

MAX_TTL: Final = MAX_ZNODE_TTL_MS // 1000  # seconds


def parse_new_path(text: str) -> str:
    """Parse the path of a znode to create. The name of a sequential znode may be empty, because its number follows."""
    validate_path(f"{text}0" if text.endswith("/") else text)
    return text


def _read_value(value: str | None, file: IO[bytes] | None) -> bytes | None:
    """Return the data that the argument VALUE or the option --file gives, or None if neither is given."""
    if value is not None and file is not None:
        raise click.UsageError("give VALUE or --file, not both")
    if value == "-":
        file = sys.stdin.buffer
    if file is not None:
        data = file.read(LARGEST_FRAME_BYTES + 1)
        if len(data) > LARGEST_FRAME_BYTES:
            raise Failure(
                f"the value is too large: it has more than {LARGEST_FRAME_BYTES:,} bytes, and a server's limit is"
                f" {MAX_FRAME_BYTES:,} by default; store the data elsewhere, and write its address",
                ExitCode.USAGE,
            )
        return data
    if value is not None:
        return as_utf8(value).encode(errors="surrogateescape")
    return None


def _write[T](cluster: ClusterOptions, write: Work[T]) -> T:
    """Run `write` at any server, also one without a quorum, because writes to CRDT subtrees need none.

    If a read-only server refuses the write, run it again at a server that has a quorum.
    """

    async def at_any_server(client: Client) -> T | None:
        try:
            return await write(client)
        except NotReadOnly:
            return None

    written = replace(cluster, needs_quorum=False).write(at_any_server)
    return cluster.write(write) if written is None else written


async def _check_acl(cluster: ClusterOptions, client: Client, path: str, acl: tuple[ACL, ...]) -> None:
    """Raise `Failure` if the znode exists with another ACL than `acl`."""
    with suppress(NoNode):
        stored_acl, _ = await client.get_acl(path)
        # For a digest identity, `who_am_i` reports only the user, so the digests are computed here.
        identities = [(scheme, digest_of(text.encode())) for scheme, text in cluster.auth if scheme == "digest"]
        if any(entry.scheme == "auth" for entry in acl):
            reported = await client.who_am_i()
            identities += [(scheme, name) for scheme, name in reported if scheme != "digest"]

        expected = fix_up(acl, tuple(identities)) or ()
        # The server masks password hashes for a client without ADMIN permission, so either form is a match.
        expected_with_masked_hashes = shown_to(expected, ())
        if set(stored_acl) not in (set(expected), set(expected_with_masked_hashes)):
            remedy = "change it with `coord acl set`, or leave out --acl"
            raise Failure(f"{path} exists with another ACL, and was not written: {remedy}", ExitCode.NO)


def _check_kind(*, sequence: bool, ephemeral: bool, container: bool, ttl: float | None, in_shell: bool) -> None:
    """Raise `UsageError` unless the options describe one kind of znode."""
    if ephemeral and (container or ttl is not None):
        raise click.UsageError("an ephemeral znode ends with its session: give neither --container nor --ttl")
    if ephemeral and not in_shell:
        raise click.UsageError(
            "an ephemeral znode would end with this command. Create it in `coord shell`, or hold one while a program "
            "runs with `coord lock`; programs hold one with coord_client, in a session or under a lease"
        )
    if container and (ttl is not None or sequence):
        raise click.UsageError("a container is deleted after its last child: it cannot have a --ttl or be sequential")


def _find_first_given(options: Mapping[str, object]) -> str | None:
    """Return the name of the first option that was given, or None."""
    for name, value in options.items():
        if value:
            return name
    return None


@click.command(cls=TakesNegativeValue)
@click.argument("path", type=znode_path(parse_new_path))
@click.argument("value", required=False)
@click.option("--file", type=click.File("rb"), help="Read the value from this file, or from stdin if it is -.")
@click.option("--if-absent", is_flag=True, help="Only create the znode; exit with 1 if it exists.")
@click.option("--if-exists", is_flag=True, help="Only write to an existing znode; otherwise exit with 1.")
@click.option("--version", type=VERSION, help="Write only if the znode has this version; otherwise exit with 1.")
@click.option("-p", "--parents", is_flag=True, help="Also create missing parents.")
@click.option("-s", "--sequence", is_flag=True, help="Append an increasing number to the name, and print the path.")
@click.option("-e", "--ephemeral", is_flag=True, help="Delete the znode when the session ends; only in `coord shell`.")
@click.option("--container", is_flag=True, help="Delete the znode some time after its last child.")
@click.option(
    "--ttl", type=Duration(min=0.001, max=MAX_TTL), help="Delete the znode if it is not written to for this long."
)
@acl_option
@json_option
@cluster_options
def put(
    cluster: ClusterOptions,
    *,
    path: str,
    value: str | None,
    file: IO[bytes] | None,
    if_absent: bool,
    if_exists: bool,
    version: int | None,
    parents: bool,
    sequence: bool,
    ephemeral: bool,
    container: bool,
    ttl: float | None,
    acl: tuple[ACL, ...],
    as_json: bool,
) -> None:
    """Write a znode's data, creating the znode if needed. Print the new version, which is 0 for a new znode.

    \b
        coord put /app/mode fast                write or create
        coord put /app/mode slow --version 3    compare and set
        coord put -p /app/todo --if-absent      create an empty znode
        coord put /app/todo/task- --sequence    create /app/todo/task-0000000000
        coord put /app/alive ok --ttl 60        create or renew a znode that expires
        coord put /app/key -- "$KEY"            write a value that may begin with -

    An existing znode keeps its ACL and its kind, so --sequence, --ephemeral and --container imply --if-absent.
    With --acl, an existing znode is written only if it has that ACL. With --if-absent, VALUE may be left out.

    Missing parents get --default-acl. Without that option, --acl also keeps other clients from deleting the znode: they
    can at most list the new parents, and add children.

    With --ttl, an existing znode gets the new TTL, and is refused if it has no TTL. On ZooKeeper, which cannot do this,
    --ttl implies --if-absent.

    In a CRDT subtree, no version is printed, because the servers do not agree on one. For a CRDT counter, VALUE is
    added to the count: `coord put PATH +5`, or `coord put PATH -2`. An unwritten counter starts at 0.

    Exits with 1 if the parent does not exist, or if a condition does not hold.
    """
    # Options that need an existing znode cannot be combined with options that describe a new one.
    kinds = {"--sequence": sequence, "--ephemeral": ephemeral, "--container": container}
    creating_option = _find_first_given({"--if-absent": if_absent, **kinds})
    updating_option = _find_first_given({"--if-exists": if_exists, "--version": version is not None})
    new_znode_option = creating_option or _find_first_given({"--parents": parents, "--acl": acl, "--ttl": ttl})
    if updating_option and new_znode_option:
        raise click.UsageError(
            f"{updating_option} is for an existing znode, and {new_znode_option} for a new one: give only one"
        )
    _check_kind(sequence=sequence, ephemeral=ephemeral, container=container, ttl=ttl, in_shell=cluster.is_in_shell)

    given = _read_value(value, file)
    if given is None and not creating_option:
        raise click.UsageError("give a VALUE, - for stdin, or --file; --if-absent creates an empty znode")
    data = given or b""
    if not sequence:
        path = path.rstrip("/") or "/"

    async def write(client: Client, *, is_crdt: bool) -> tuple[str, Stat]:
        if updating_option:
            expected_version = ANY_VERSION if version is None else version
            return path, await client.set(path, data, expected_version)

        can_put = ttl is None or client.session.has_extensions
        # With --parents, create the missing parents after a `NoNode`, and try again.
        while True:
            try:
                if can_put and not creating_option:
                    return path, await client.put(path, data, acl=acl or None, ttl=ttl)
                return await client.create(
                    path, data, acl=acl or None, include_stat=True,
                    sequence=sequence, ephemeral=ephemeral, container=container, ttl=ttl,
                )  # fmt: skip
            except NoNode as error:
                if not parents:  # the client's message names its own option
                    raise NoNode(error.path, "give --parents", summary=error.summary) from None
            if acl and cluster.default_acl is None and not is_crdt:  # a CRDT znode cannot be deleted
                await create_guarding_parents(client, path, acl)
            else:
                await client.ensure_path(parent_of(path))  # `make_parents` would give `acl` to the parents too

    async def write_and_describe(client: Client) -> list[str]:
        is_crdt = not sequence and await read_crdt_type(client, path) is not None
        # In a CRDT subtree, the open ACL means "whatever the parent has", so there is nothing to compare.
        accepts_parent_acl = is_crdt and acl == OPEN_ACL_UNSAFE
        if acl and not creating_option and not accepts_parent_acl:
            await _check_acl(cluster, client, path, acl)

        written, stat = await write(client, is_crdt=is_crdt)
        if as_json:
            return [json.dumps({"path": written, **stat_document(stat)})]
        if is_crdt:
            return []
        if sequence:
            return [written]
        return [str(stat.version)]

    print_lines(_write(cluster, write_and_describe))
