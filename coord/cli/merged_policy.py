"""Ends the policy of a merged subtree, without losing writes.

Any server may have accepted writes that the log does not contain yet, and nothing could merge them without the policy:

    close     `writes=off` is added to the policy, so servers refuse further writes
    wait      until each member has applied that, and has nothing left to merge
    delete    the policy. The znodes remain, and are written by majority from then on

If a member does not answer, the subtree is opened again.
"""

from collections.abc import Sequence
from typing import Final

import trio

from coord.cli.cluster import ClusterOptions
from coord.cli.exit_codes import ExitCode, Failure
from coord.cli.status import ask_cluster, statuses_of
from coord_client import Client
from coord_protocol.policies import Policy, policy_path
from coord_protocol.status import ServerStatus

PAUSE: Final = 0.1  # seconds between two looks at the members


def close(cluster: ClusterOptions, path: str, policy: Policy) -> None:
    """Make the members refuse writes to a merged subtree, and wait until all of them have merged it."""
    if missing := trio.run(_unfinished, cluster):
        raise Failure(_problem(path, missing), ExitCode.CANNOT)

    async def write(client: Client, policy: Policy) -> int:
        return (await client.set(policy_path(path), str(policy).encode())).mzxid

    closed_at = cluster.run(
        lambda client: write(client, policy._replace(is_closed=True)), writes=True, or_as_operator=True
    )
    is_merged = False
    try:
        unfinished = trio.run(_wait, cluster, path, closed_at)
        is_merged = not unfinished
    finally:
        if not is_merged:
            cluster.run(
                lambda client: write(client, policy._replace(is_closed=False)), writes=True, or_as_operator=True
            )
    if unfinished:
        raise Failure(_problem(path, unfinished), ExitCode.CANNOT)


def _problem(path: str, members: Sequence[int]) -> str:
    return (
        f"{path} keeps its policy: member {', '.join(map(str, members))} may have writes that are not merged yet."
        " Start it or reconnect it, or give it up with `coord member remove --force`, and repeat the command"
    )


async def _wait(cluster: ClusterOptions, path: str, closed_at: int) -> list[int]:
    """Wait until all members have merged the subtree. Return those that have not after the timeout."""
    deadline = trio.current_time() + cluster.timeout
    while (unfinished := await _unfinished(cluster, path, closed_at)) and trio.current_time() < deadline:
        await trio.sleep(PAUSE)
    return unfinished


async def _unfinished(cluster: ClusterOptions, path: str = "", closed_at: int = 0) -> list[int]:
    """Return the members that do not answer or, if there is a `path`, may have something to merge there."""
    statuses = {status.member: status for status in statuses_of(await ask_cluster(cluster))}
    members = {member for status in statuses.values() for member in status.members}
    finished = {member for member, status in statuses.items() if not path or _has_merged(status, path, closed_at)}
    return sorted(members - finished)


def _has_merged(status: ServerStatus, path: str, closed_at: int) -> bool:
    """If the status omits the subtree, because of an ACL or of many others, all subtrees must be merged."""
    unmerged = next((subtree.unmerged for subtree in status.subtrees if subtree.path == path), status.unmerged)
    return status.applied_index >= closed_at and not unmerged
