"""`coord policy`: how the znodes of a subtree are read, and how writes are replicated."""

import json
from functools import partial

import click

from coord.cli import merged_policy
from coord.cli.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.exit_codes import ExitCode, Failure
from coord.cli.tables import plain_table, print_table
from coord.cli.znode_paths import path_argument
from coord_client import OPEN_ACL_UNSAFE, Client
from coord_protocol.errors import LocalProtocolError, NoNode, NotEmpty
from coord_protocol.policies import POLICY_PATH, Policy, parse_policy, policy_path


@click.group()
def policy() -> None:
    """Choose how the znodes of a subtree are read, and how writes are replicated.

    \b
        reads=session            a client sees its own writes, and never goes back in time; the default
        reads=linearizable       a client sees every write that was acknowledged before its read
        reads=any                as session; clients that accept read-only servers also read without a quorum
        kind=crdt type=counter   each server accepts +N and -N alone, and the servers merge them later
        kind=crdt type=max       the same for the highest number written
        kind=crdt type=register  the same for a text; texts written at the same time are all kept
        kind=crdt type=set       the same for the names of znodes, which cannot be deleted
        kind=chain               any server answers linearizable reads from memory; writes need all servers

    The policy holds for all clients, also for those written for ZooKeeper, and for all znodes below PATH that have no
    nearer policy. Linearizable reads need a majority of the servers. Only clients with ADMIN permission on PATH may
    change its policy.
    """


@policy.command(name="set")
@path_argument
@click.argument("settings", metavar="SETTING...", nargs=-1, required=True)
@cluster_options
def set_(cluster: ClusterOptions, *, path: str, settings: tuple[str, ...]) -> None:
    """Set the policy of PATH and everything below it, for example: coord policy set /config reads=linearizable.

    Before a subtree is merged (kind=crdt) or chained (kind=chain), it must be empty.
    """
    _check_path(cluster, path)
    try:
        new = parse_policy(" ".join(settings))
    except LocalProtocolError as error:
        raise click.BadParameter(str(error), param_hint="SETTINGS") from None

    async def write(client: Client) -> None:
        await client.status()  # ZooKeeper would accept the policy, and ignore it
        await client.ensure_path(policy_path(path), acl=OPEN_ACL_UNSAFE)
        if new.type is not None or new.is_chain:
            await client.ensure_path(path, acl=cluster.default_acl)  # a session on the operator socket has no default
        try:
            await client.set(policy_path(path), str(new).encode())
        except NotEmpty:
            old = await _read(client, path)
            is_merged = old is not None and old.type is not None
            reason = "is not empty, and its data cannot be converted: delete its znodes and its data first"
            if is_merged:
                reason = f"is merged, and servers may have accepted writes to it: run `coord policy clear {path}` first"
            raise Failure(f"{path} {reason}", ExitCode.NO) from None

    cluster.run(write, writes=True, or_as_operator=True)


@policy.command(name="list")
@json_option
@cluster_options
def list_(cluster: ClusterOptions, *, as_json: bool) -> None:
    """List the subtrees that have a policy."""
    _check_path(cluster)
    found = cluster.run(_read_all, is_list=True, or_as_operator=True)
    if as_json:
        click.echo(json.dumps([{"path": path, **_settings_of(text)} for path, text in found]))
    elif found:
        table = plain_table("subtree", "policy")
        for row in found:
            table.add_row(*row)
        print_table(table)


@policy.command()
@path_argument
@cluster_options
def clear(cluster: ClusterOptions, *, path: str) -> None:
    """Remove the policy of PATH. Exits with 1 if it has none.

    A merged subtree keeps its znodes. The command waits until all members have merged their writes, so all of them must
    answer. A chained subtree must be empty.
    """
    _check_path(cluster, path)
    old = cluster.run(partial(_read, path=path), or_as_operator=True)
    if old is None:
        raise Failure(f"{path}: has no policy of its own", ExitCode.NO)
    if old.type is not None:
        merged_policy.close(cluster, path, old)

    async def remove(client: Client) -> None:
        try:
            await client.delete(policy_path(path))
        except NotEmpty:  # there are policies below it
            await client.set(policy_path(path), b"")

    cluster.run(remove, writes=True, or_as_operator=True)


async def _read(client: Client, path: str) -> Policy | None:
    """Return the policy that a subtree has of its own, or None."""
    try:
        data = (await client.get(policy_path(path))).data
    except NoNode:
        return None
    try:
        return parse_policy(data.decode(errors="replace")) if data else None
    except LocalProtocolError:  # from before there were policies; it has no effect
        return Policy()


def _check_path(cluster: ClusterOptions, path: str = "") -> None:
    if cluster.chroot:
        raise click.UsageError("policies belong to the whole cluster: use --servers without a ROOT, and absolute paths")
    if path == "/":
        raise click.UsageError("the root has no policy: set one for each subtree below it")


def _settings_of(text: str) -> dict[str, str]:
    """Return the settings of a policy by name."""
    return dict(setting.split("=", 1) for setting in text.split() if "=" in setting)


def subtrees_of_kind(cluster: ClusterOptions, kind: str) -> list[str]:
    """Return the roots of the cluster's subtrees whose kind is "crdt" or "chain"."""
    policies = cluster.at(*cluster.addresses).run(_read_all, is_list=True, or_as_operator=True)
    return [path for path, text in policies if _settings_of(text).get("kind") == kind]


async def _read_all(client: Client) -> list[tuple[str, str]]:
    """Return all subtrees with a policy, and its text, in the order of their paths."""
    found: list[tuple[str, str]] = []
    paths = [POLICY_PATH]
    while paths:
        path = paths.pop()
        try:
            data, names = (await client.get(path)).data, await client.list_children(path)
        except NoNode:
            continue
        paths += [f"{path}/{name}" for name in names]
        if data and path != POLICY_PATH:
            found.append((path.removeprefix(POLICY_PATH), data.decode(errors="replace").strip()))
    return sorted(found)
