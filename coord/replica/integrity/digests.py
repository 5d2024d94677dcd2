"""Majority decision about digests of the members' data."""

from collections import Counter
from collections.abc import Mapping

from coord.raft import Configuration, Index, MemberId, Raft
from coord.raft.quorum import is_majority
from coord.replica.messages import PeerMessage, StateDiffers
from coord.replica.restart import StateDiverged


def decide(raft: Raft, digests: Mapping[MemberId, bytes], index: Index) -> list[tuple[MemberId, PeerMessage]]:
    """Return messages for the members whose data at `index` differs from that of the majority. Raises `StateDiverged`
    if this leader is one of them."""
    differing = outvoted(digests, raft.configuration)
    if raft.member in differing:
        raise StateDiverged(index)
    return [(member, StateDiffers(index)) for member in differing]


def outvoted(digests: Mapping[MemberId, bytes], configuration: Configuration) -> list[MemberId]:
    """Return the members whose digest differs from that of a majority of the voters. Empty if no majority agrees.

    >>> outvoted({1: b"a", 2: b"b", 3: b"a"}, Configuration((1, 2, 3)))
    [2]
    >>> outvoted({1: b"a", 2: b"b"}, Configuration((1, 2, 3)))
    []
    """
    assert digests, "a decision follows each digest"
    digest = Counter(digests.values()).most_common(1)[0][0]
    agreeing = [member for member, found in digests.items() if found == digest]
    if not all(is_majority(voters, agreeing) for voters in configuration.majorities):
        return []
    return [member for member, found in digests.items() if found != digest]
