"""Majorities. Any two majorities of the same voters share a member, which Raft's safety depends on (Raft paper,
sections 5.2 and 5.4.3).

The shared member protects earlier decisions only if it has not lost its data. For that reason, a decision needs

    either  a majority that is intact
    or      all voters, if those that have lost data are not a majority: then each earlier majority includes a voter
            that still has its data
"""

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from math import inf

from coord.core.raft.types import Integrity, MemberId


def agreed[Value: float](values: Iterable[Value]) -> Value:
    """Return the highest value that a majority has reached, given the value of each voter.

    A value is an Index, a Round or a time, and never decreases.

    >>> agreed([7, 4, 9])
    7
    >>> agreed([7, 4, 9, 9])  # a majority of four is three
    7
    """
    ranked = sorted(values)
    assert ranked, "a configuration has at least one voter"
    return ranked[(len(ranked) - 1) // 2]


def is_majority(voters: Collection[MemberId], votes: Container[MemberId]) -> bool:
    """Return whether `votes` contains more than half of the voters. It may contain other members as well.

    >>> [is_majority(range(voters), {0, 1, 7}) for voters in (1, 2, 3, 4, 5)]
    [True, True, True, False, False]
    """
    return 2 * sum([voter in votes for voter in voters]) > len(voters)


def is_quorum(
    voters: Collection[MemberId], votes: Mapping[MemberId, Integrity], candidate: Integrity = Integrity.INTACT
) -> bool:
    """Return whether `votes` elect a candidate, given the integrity of each member that has voted, and the candidate's
    integrity.

    A candidate that is not intact needs the votes of all voters: it may have forgotten a vote for another candidate in
    this term.

    >>> is_quorum((1, 2, 3), {1: Integrity.INTACT, 2: Integrity.LOST})
    False
    >>> is_quorum((1, 2, 3), {1: Integrity.INTACT, 2: Integrity.LOST, 3: Integrity.INTACT})
    True
    >>> is_quorum((1, 2), {1: Integrity.INTACT, 2: Integrity.LOST})
    True
    """
    is_intact = candidate is Integrity.INTACT
    if is_intact and is_majority(voters, [voter for voter in votes if votes[voter] is Integrity.INTACT]):
        return True
    lost = [voter for voter in votes if votes[voter] is Integrity.LOST]
    return all(voter in votes for voter in voters) and not is_majority(voters, lost)


def agreed_if_intact[Value: float](values: Sequence[Value], integrities: Sequence[Integrity]) -> Value | float:
    """Return the highest value that a quorum has reached, given the value and the integrity of each voter; minus
    infinity if there is no quorum.

    >>> agreed_if_intact([7, 4, 9], [Integrity.INTACT, Integrity.INTACT, Integrity.LOST])
    4
    >>> agreed_if_intact([7, 4], [Integrity.LOST, Integrity.LOST])
    -inf
    """
    pairs = list(zip(values, integrities, strict=True))
    by_majority: Value | float = agreed(
        [value if integrity is Integrity.INTACT else -inf for value, integrity in pairs]
    )
    by_all: Value | float = min(values)
    lost = [integrity for integrity in integrities if integrity is Integrity.LOST]
    is_majority_lost = 2 * len(lost) > len(values)
    if is_majority_lost:
        return by_majority
    return max(by_majority, by_all)
