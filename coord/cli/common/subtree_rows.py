"""The subtrees with a policy, for `coord top` and `coord status`."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from coord.cli.common.chroot import within_chroot
from coord.core.status import ServerStatus


class SubtreeRow(NamedTuple):
    """One subtree with a policy."""

    path: str
    policy: str

    state: str
    """For a CRDT subtree, the unmerged writes of each member. For a chain subtree, the state of the chain. Otherwise
    ""."""

    has_trouble: bool = False
    """Whether a server needs a quorum round for reads of this chain subtree."""


def list_subtrees(statuses: Sequence[ServerStatus], chroot: str) -> tuple[list[SubtreeRow], int]:
    """Return a row for each subtree within the chroot, and the number of subtrees that the newest status leaves out."""
    newest = max(statuses, key=lambda status: (not status.is_filtered, status.applied_index), default=None)
    if newest is None:
        return [], 0

    chain_state, chain_has_trouble = _describe_chain(statuses)
    rows = []
    for subtree in newest.subtrees:
        visible_paths = within_chroot([subtree.path], chroot)
        if not visible_paths:
            continue
        path = visible_paths[0]
        if subtree.policy == "kind=chain":
            rows.append(SubtreeRow(path, subtree.policy, chain_state, chain_has_trouble))
        elif subtree.policy.startswith("kind=crdt"):
            rows.append(SubtreeRow(path, subtree.policy, _describe_unmerged(statuses, subtree.path)))
        else:
            rows.append(SubtreeRow(path, subtree.policy, ""))
    return rows, newest.more_subtrees


def _describe_unmerged(statuses: Sequence[ServerStatus], path: str) -> str:
    """Return how many unmerged writes each member has in the CRDT subtree `path`."""
    unmerged = {}
    for status in statuses:
        for subtree in status.subtrees:
            if subtree.path == path:
                unmerged[status.member] = subtree.unmerged
    return _format_counts("unmerged", unmerged)


def _describe_chain(statuses: Sequence[ServerStatus]) -> tuple[str, bool]:
    """Return a description of the chain, and whether it is in trouble: it is missing, or a member has no read lease."""
    chains = {status.member: status.chain for status in statuses if status.chain is not None}
    if not chains:
        return "no chain yet", True

    newest = max(chains.values(), key=lambda chain: chain.version)
    order = " ".join(map(str, newest.members)) or "none"
    dirty_counts = {member: chain.dirty for member, chain in chains.items()}
    description = f"members {order}; {_format_counts('dirty', dirty_counts)}"

    without_lease = [str(member) for member, chain in sorted(chains.items()) if not chain.is_serving]
    if without_lease:
        return f"no read lease: {', '.join(without_lease)}; {description}", True
    return description, False


def _format_counts(what: str, numbers: Mapping[int, int]) -> str:
    """Format the counts of `what` by member id, without the members whose count is 0.

    >>> _format_counts("dirty", {1: 0, 2: 5}), _format_counts("dirty", {1: 0})
    ('dirty 5 at member 2', 'dirty 0')
    """
    counted = [f"{number} at member {member}" for member, number in sorted(numbers.items()) if number]
    return f"{what} {', '.join(counted) or '0'}"
