"""Short helpers for configurations, and for members that use them."""

from msgspec.structs import replace

from coord.core.raft import (
    UNKNOWN_MEMBERSHIP,
    Config,
    Configuration,
    EntryBatch,
    HardState,
    MemberId,
    Membership,
    Raft,
    Stored,
)
from coord.core.raft.leader import Leader
from coord.core.raft.membership import encode_configuration
from coord.core.raft.messages import (
    Append,
    AppendReply,
)
from coord.core.raft.ready import MembersChanged
from coord.core.raft.types import Index, Round
from tests.core.raft.texts import append, half, leader, place, save

ONE, TWO, THREE = MemberId(1), MemberId(2), MemberId(3)


def build_configuration(*voters: int, outgoing: tuple[int, ...] = (), learners: tuple[int, ...] = ()) -> Configuration:
    """Return a configuration without addresses."""
    sets = [tuple(MemberId(one) for one in members) for members in (voters, outgoing, learners)]
    return Configuration(sets[0], sets[1], sets[2])


def entry(text: str, configuration: Configuration) -> EntryBatch:
    """Return an entry batch with a configuration, at a position such as "1/2" (term/index)."""
    at = place(text)
    return EntryBatch(at.index, 1, at.term, encode_configuration(configuration), True)


def build_append(prev: str, *carried: EntryBatch, term: int = 1, commit: int = 0, round_: int = 2) -> Append:
    return replace(append(prev, term=term, commit=commit, round_=round_), batches=carried)


def acknowledge(raft: Raft, peer: MemberId, match: int, *, round_: int | None = None, now: float = 0.0) -> None:
    """Deliver an AppendReply; by default for the newest round."""
    assert isinstance(raft.role, Leader)
    confirmed = raft.role.round if round_ is None else Round(round_)
    raft.step(peer, AppendReply(raft.term, confirmed, Index(match)), now)


def established_leader(*voters: int) -> Raft:
    """Return member 1 as leader. Its no-op, entry 1, is on all disks and committed."""
    raft = leader(voters=voters)
    for peer in raft.configuration.members:
        if peer != ONE:
            acknowledge(raft, peer, 1)
    save(raft)
    assert raft.commit_index == 1
    return raft


def confirm_and_take_changes(raft: Raft, index: int, *peers: MemberId) -> list[Configuration]:
    """Confirm `index` on the leader's disk and on these peers; return the configurations that the leader appended
    meanwhile."""
    earlier = save(raft).events
    for peer in peers:
        acknowledge(raft, peer, index)
    return [event.configuration for event in [*earlier, *save(raft).events] if isinstance(event, MembersChanged)]


def stored(*carried: EntryBatch, start: str = "0/0", membership: Membership = UNKNOWN_MEMBERSHIP) -> Stored:
    return Stored(HardState(carried[-1].term, None), list(carried), place(start), place(start), membership)


def initial_member(disk: Stored, me: MemberId = TWO) -> Raft:
    return Raft(Config(member=me, voters=(ONE, TWO, THREE), incarnation=1), disk, 0.0, half)
