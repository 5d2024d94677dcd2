"""Short turns: turns whose only inputs are acknowledgements that commit nothing.

Half of the turns of a single write are of this kind: the disk's answer on each member, and the second follower's answer
on the leader. There is nothing to propose, write or apply, so they end without `take_ready` and `apply`.

For the replica, these inputs are then the first ones of the next full turn. So a wrong decision here can delay work
until `next_deadline`, but cannot lose it.
"""

from collections.abc import Sequence

from coord.raft.follower import Follower
from coord.raft.leader import Leader
from coord.raft.messages import AppendReply
from coord.raft.types import MemberId
from coord.replica.inputs import FromPeer, Input, PeerMessage, Persisted
from coord.replica.replica import Replica


def end_short_turn(replica: Replica, batch: Sequence[Input]) -> list[tuple[MemberId, Sequence[PeerMessage]]] | None:
    """Return the frames to send after the replica has handled `batch`; None if it needs a full turn."""
    for item in batch:
        if type(item) is FromPeer:
            if len(item.messages) != 1 or type(item.messages[0]) is not AppendReply:
                return None
        elif type(item) is not Persisted:
            return None
    raft = replica.raft
    if raft.outbox or replica.now >= replica.background.due_at:
        return None
    role = raft.role
    if type(role) is Leader:
        return [] if role.try_short_turn(raft) else None
    if type(role) is not Follower or raft.leader is None:
        return None
    role.finish_turn(raft)
    outbox, raft.outbox = raft.outbox, []
    return [(to, [message]) for to, message in outbox]
