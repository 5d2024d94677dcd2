"""Invalid messages from a member have no effect, and the link to it must be closed."""

import pytest

from coord.core.raft.messages import NewerTerm
from coord.core.raft.types import MAX_NUMBER, MemberId, Term
from coord.core.replica.inputs import FromPeer
from coord.core.replica.messages import Deltas, Forward, PeerMessage
from coord.core.replica.reporting.events import PeerRefused
from coord.core.state.subtrees.crdt.delta import DeltaChanges, DeltaId, DeltaPart
from coord.core.state.subtrees.crdt.entries import Element
from tests.core.world import World


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (NewerTerm(Term(MAX_NUMBER)), "term 9223372036854775807 is more than"),
        (Forward(b""), "refused 0 bytes of commands"),
        (
            Deltas(
                "2.1", [DeltaPart(0, 1, DeltaChanges(DeltaId(2, 1, 1), {"a" * 3000: (1, Element(1))}, {}))], [], "", []
            ),
            "a delta for",
        ),
    ],
)
def test_refused_message_has_no_effect_and_is_reported(message: PeerMessage, reason: str) -> None:
    """The messages after it in the same frame have no effect either."""
    world = World(3)
    leader = world.leader
    term = leader.raft.term
    sender = MemberId(leader.member % 3 + 1)

    world.give(leader.member, FromPeer(sender, [message, NewerTerm(Term(term + 1))]))
    world.settle()

    (event,) = [event for event in world.events if isinstance(event, PeerRefused)]
    assert event.sender == sender
    assert event.reason.startswith(reason)
    assert world.leader is leader
    assert leader.raft.term == term
