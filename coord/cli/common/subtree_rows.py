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
    """Return a row for each subtree of the chroot in the newest status, and the number of further subtrees that the
    status leaves out."""
    newest = max(statuses, key=lambda status: (not status.is_filtered, status.applied_index), default=None)
    if newest is None:
        return [], 0
    chain = _chain(statuses)
    rows = []
    for subtree in newest.subtrees:
        if subtree.policy == "kind=chain":
            rows.append(SubtreeRow(subtree.path, subtree.policy, *chain))
        elif subtree.policy.startswith("kind=crdt"):
            unmerged = {
                status.member: known.unmerged
                for status in statuses
                for known in status.subtrees
                if known.path == subtree.path
            }
            rows.append(SubtreeRow(subtree.path, subtree.policy, _counted("unmerged", unmerged)))
        else:
            rows.append(SubtreeRow(subtree.path, subtree.policy, ""))
    return [row._replace(path=path) for row in rows for path in within_chroot([row.path], chroot)], newest.more_subtrees


def _chain(statuses: Sequence[ServerStatus]) -> tuple[str, bool]:
    """Return a description of the chain, and whether there is trouble: no chain yet, or a member without a read
    lease."""
    parts = {status.member: status.chain for status in statuses if status.chain is not None}
    if not parts:
        return "no chain yet", True
    newest = max(parts.values(), key=lambda part: part.version)
    order = " ".join(map(str, newest.members)) or "none"
    text = f"members {order}; {_counted('dirty', {member: part.dirty for member, part in parts.items()})}"
    idle = [str(member) for member, part in sorted(parts.items()) if not part.is_serving]
    return (f"no read lease: {', '.join(idle)}; {text}" if idle else text), bool(idle)


def _counted(what: str, numbers: Mapping[int, int]) -> str:
    """Format the counts of `what` by member id, without the members whose count is 0.

    >>> _counted("dirty", {1: 0, 2: 5}), _counted("dirty", {1: 0})
    ('dirty 5 at member 2', 'dirty 0')
    """
    counted = [f"{number} at member {member}" for member, number in sorted(numbers.items()) if number]
    return f"{what} {', '.join(counted) or '0'}"
