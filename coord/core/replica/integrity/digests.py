"""Finds the members whose data differs, by a majority decision about digests."""

from collections import Counter
from collections.abc import Mapping

from coord.core.raft import Configuration, Index, MemberId, Raft
from coord.core.raft.quorum import is_majority
from coord.core.replica.integrity.restart import MemberDiverged
from coord.core.replica.messages import StateDiffers
from coord.core.replica.subsystem import Outbox


def report_outvoted(raft: Raft, digests: Mapping[MemberId, bytes], index: Index, outbox: Outbox) -> None:
    """Tell each member whose data at `index` differs from the majority's data. Raises `MemberDiverged` if this leader
    is one of these members."""
    differing = outvoted(digests, raft.configuration)
    if raft.member in differing:
        raise MemberDiverged(index)
    for member in differing:
        outbox.send(member, StateDiffers(index))


def outvoted(digests: Mapping[MemberId, bytes], configuration: Configuration) -> list[MemberId]:
    """Return the members whose digest differs from a majority's digest; no member if no majority agrees.

    >>> outvoted({1: b"a", 2: b"b", 3: b"a"}, Configuration((1, 2, 3)))
    [2]
    >>> outvoted({1: b"a", 2: b"b"}, Configuration((1, 2, 3)))
    []
    """
    assert digests, "the leader has received at least one digest"
    digest = Counter(digests.values()).most_common(1)[0][0]
    agreeing = [member for member, found in digests.items() if found == digest]
    if not all(is_majority(voters, agreeing) for voters in configuration.majorities):
        return []
    return [member for member, found in digests.items() if found != digest]
