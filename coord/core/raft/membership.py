"""Configuration: the members, and which of them are voters. It is an entry of the log (Raft paper, section 6).

    voters      decide together, by majority
    outgoing    voters of the previous configuration while a change is in progress: then both majorities are needed
    learners    receive the log and have no vote

A member uses the newest configuration in its log, committed or not. If that entry is truncated, the previous
configuration is used again. A change of the voters takes two entries: the *joint* configuration, which needs a majority
of both sets, and, once that is committed, the new configuration alone (Raft paper, section 6; Ongaro's thesis, section
4.3). Any other change (learners, addresses) takes one entry.
"""

from collections.abc import Iterator

import msgspec

from coord.core.raft.types import BEFORE_FIRST, Index, MemberId

MAX_MEMBER_ID = (1 << 31) - 1  # a signed 32-bit field in the operators' requests


class MemberInfo(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Addresses and directory id of a member, voter or learner. Raft does not use these values. They are part of the
    configuration, so that a member can find its peers from its log before it has applied any entry."""

    member: MemberId
    address: str
    """HOST:PORT where other members reach this member; resolved for each connection. "" if unknown."""
    directory: int = 0
    """Id of the member's data directory; 0 until the id is known. If the member comes back with another id, it has lost
    its votes and its log."""
    client: str = ""
    """HOST:PORT for /zookeeper/config, from a `reconfig`; "" for none. An address that the running member publishes
    has priority."""
    election: str = ""
    """Second port of the member in ZooKeeper's syntax (the election port), as a `reconfig` has set it."""
    awaits_vote: bool = False
    """Whether the member is a learner only until it has started and caught up."""

    @property
    def is_from_reconfig(self) -> bool:
        """Whether a `reconfig` has described this member. Each of its lines has an election port."""
        return bool(self.election)


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """Set of members. All fields list members in ascending order."""

    voters: tuple[MemberId, ...]
    outgoing: tuple[MemberId, ...] = ()
    learners: tuple[MemberId, ...] = ()
    infos: tuple[MemberInfo, ...] = ()
    """Data of the members; at most one item per member."""

    @property
    def is_joint(self) -> bool:
        """Whether a change of the voters is in progress, so that decisions need a majority of both sets."""
        return bool(self.outgoing)

    @property
    def majorities(self) -> tuple[tuple[MemberId, ...], ...]:
        """Sets of voters that must all agree, each by majority."""
        return (self.voters, self.outgoing) if self.outgoing else (self.voters,)

    @property
    def members(self) -> tuple[MemberId, ...]:
        """All members that receive the log."""
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners}))

    def has_vote(self, member: MemberId) -> bool:
        return member in self.voters or member in self.outgoing

    def info_of(self, member: MemberId) -> MemberInfo | None:
        for info in self.infos:
            if info.member == member:
                return info
        return None

    def problems(self) -> Iterator[str]:
        """Yield the reasons why this configuration is invalid; none if it is valid."""
        for name, members in (("voters", self.voters), ("outgoing", self.outgoing), ("learners", self.learners)):
            if list(members) != sorted(set(members)):
                yield f"{name} {members} are not in ascending order without duplicates"
        if not self.voters:
            yield "there are no voters"
        if set(self.voters) & set(self.learners):
            yield f"members {set(self.voters) & set(self.learners)} are both voters and learners"
        if any(not 0 < member <= MAX_MEMBER_ID for member in self.members):
            yield f"member ids are 1 to {MAX_MEMBER_ID}"
        described = [info.member for info in self.infos]
        if described != sorted(set(described)) or not set(described) <= set(self.members):
            yield f"addresses of members {described}, but the members are {self.members}"


NO_MEMBERS = Configuration(())
"""Configuration of a member that will join a cluster: the member has no vote, and learns the voters from the log."""


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """Configuration with the index of its log entry."""

    index: Index
    """Index of the entry; 0 if the configuration is not in the log but was given at the start."""
    configuration: Configuration


UNKNOWN_MEMBERSHIP = Membership(BEFORE_FIRST, NO_MEMBERS)
"""Membership of a state that has no configuration entry yet. Raft then uses the initial members (`Config.first`)."""


class ChangeUnderWay(Exception):
    """The members cannot be changed now: `membership`, the newest configuration, is joint or not committed yet, the
    leader has no committed entry of its own term, or too many of the new voters are recovering from a loss of data."""

    def __init__(self, membership: Membership) -> None:
        super().__init__(
            f"the members cannot be changed yet: the change in log entry {membership.index} is not complete, the "
            "leader is new, or new voters have lost data and are being restored; try again later"
        )
        self.membership = membership


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Configuration).decode


def encode_configuration(configuration: Configuration) -> bytes:
    return _encode(configuration)


def decode_configuration(data: bytes) -> Configuration:
    """Decode a configuration. Raises `ValueError` if the data is invalid."""
    try:
        configuration = _decode(data)
    except RecursionError:
        raise ValueError("not a configuration: it is nested too deeply") from None
    for problem in configuration.problems():
        raise ValueError(f"not a configuration: {problem}")
    return configuration
