"""`coord policy`: how the znodes of a subtree are read, and how writes are replicated."""

import json

import click

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.parameters import TEXT, json_option
from coord.cli.common.tables import PlainTable
from coord.cli.common.work import or_as_operator
from coord.cli.common.znode_paths import path_argument
from coord_client import Client
from coord_protocol.errors import NoNode
from coord_protocol.policies import POLICY_PATH, parse_policy, subtrees_containing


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
        kind=chain               any server answers linearizable reads from memory; writes pass each server

    The policy applies to all clients, including those written for ZooKeeper. Linearizable reads need a quorum. When a
    server fails, writes to a chain subtree wait until that server's read lease has expired. Changing the policy of PATH
    requires ADMIN permission on PATH.

    If several ancestors of a znode have a reads= policy, the policy of the nearest ancestor applies. A chain or CRDT
    policy covers all znodes below PATH. A CRDT subtree cannot be inside a chain or CRDT subtree, nor contain a chain or
    linearizable subtree.
    """


@policy.command(name="set")
@path_argument
@click.argument("settings", type=TEXT, metavar="SETTING...", nargs=-1, required=True)
@cluster_options
def set_(cluster: ClusterOptions, *, path: str, settings: tuple[str, ...]) -> None:
    """Set the policy of PATH and everything below it, for example: coord policy set /config reads=linearizable.

    For kind=crdt and kind=chain, PATH is created if it does not exist. A new CRDT subtree must be empty. To replace a
    CRDT policy, all members must answer, as for `coord policy clear`.
    """
    try:
        new = parse_policy(" ".join(settings))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="SETTINGS") from None

    if path == "/" and not cluster.chroot:
        raise Failure("the root has no policy: set one for each subtree below it", ExitCode.USAGE)

    async def write(client: Client) -> None:
        # The ACL is passed explicitly, because a session on the operator socket lacks the user's default ACL.
        await Admin(client).set_policy(path, new, acl=cluster.default_acl, timeout=cluster.timeout)

    cluster.run(or_as_operator(write), writes=True)


@policy.command(name="list")
@json_option
@cluster_options
def list_(cluster: ClusterOptions, *, as_json: bool) -> None:
    """List the subtrees that have a policy."""
    root = cluster.chroot
    without_chroot = cluster.at(*cluster.addresses) if root else cluster  # the policy znodes are outside of the chroot
    found = without_chroot.read(or_as_operator(lambda client: _read_policies(client, root)), is_list=True)
    if as_json:
        click.echo(json.dumps([{"path": path, **_parse_settings(text)} for path, text in found]))
    elif found:
        table = PlainTable("subtree", "policy")
        for row in found:
            table.add_row(*row)
        table.print()


@policy.command()
@path_argument
@cluster_options
def clear(cluster: ClusterOptions, *, path: str) -> None:
    """Remove the policy of PATH. Exits with 1 if it has none.

    The znodes remain. For a CRDT subtree, the command waits until all members have merged their writes. If a member
    does not answer within --timeout, the subtree keeps its policy. A CRDT policy cannot be set again until the subtree
    is empty.
    """

    async def remove(client: Client) -> None:
        admin = Admin(client)
        had_policy = await admin.clear_policy(path, timeout=cluster.timeout)
        if had_policy:
            return

        # There was nothing to clear. If an ancestor's policy applies, name that ancestor in the error.
        inherited = await admin.get_policy(path, inherited=True)
        if inherited:
            for subtree in reversed(["/", *subtrees_containing(path)]):
                if await admin.get_policy(subtree) == inherited:
                    message = f"{path}: has no policy of its own; it is inside {subtree} ({inherited})"
                    raise Failure(message, ExitCode.NO)
        raise Failure(f"{path}: has no policy of its own", ExitCode.NO)

    cluster.run(or_as_operator(remove), writes=True)


def _parse_settings(text: str) -> dict[str, str]:
    """Return the settings of a policy by name."""
    return dict(setting.split("=", 1) for setting in text.split() if "=" in setting)


def read_crdt_roots(cluster: ClusterOptions) -> list[str]:
    """Return the roots of the cluster's CRDT subtrees."""
    policies = cluster.at(*cluster.addresses).read(or_as_operator(_read_policies), is_list=True)
    return [path for path, text in policies if _parse_settings(text).get("kind") == "crdt"]


async def _read_policies(client: Client, root: str = "") -> list[tuple[str, str]]:
    """Return each subtree with a policy, relative to `root`, and the policy's text, in the order of the paths."""
    found: list[tuple[str, str]] = []
    paths = [POLICY_PATH + root]
    while paths:
        path = paths.pop()
        try:
            data, _ = await client.get(path)
            names = await client.get_children(path, in_pages=True)
        except NoNode:
            continue
        paths += [f"{path}/{name}" for name in names]
        if data and path != POLICY_PATH:
            subtree = path.removeprefix(POLICY_PATH + root) or "/"
            text = data.decode(errors="replace").strip()
            found.append((subtree, text))
    return sorted(found)
