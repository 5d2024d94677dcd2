"""Recovery of members that have lost data: votes, or entries that they acknowledged.

A majority protects committed entries only if its members keep what they have acknowledged. A member can lose that data:
its disk reported a write that it had not stored, a file was damaged, or the data directory is a copy from an earlier
time, or empty. The vote of such a member could elect a leader that lacks committed entries, or a second leader in one
term. (Alagappan et al., Protocol-Aware Recovery for Consensus-Based Storage, FAST 2018, section 3, describes such
failures.)

    detected    by the member itself when it reads its disk (`Stored.integrity`), or when its log is empty and a
                candidate's log is not; by a peer that knows a later state of the member (`Raft.on_data_lost`); or by
                the leader, if the member rejects an entry that it has acknowledged (`SetIntegrity`)
    recovering  The member follows the leader as usual, but its replies say that it recovers (`RecoveringReply`). They
                do not count for a majority (`quorum`). The leader forgets what the member acknowledged before.
    intact      when the leader says so (`SetIntegrity`)

The leader declares the member intact when these conditions hold:

1. The member has been back for `VOTE_EXPIRY_ELECTION_TIMEOUTS` election timeouts. Votes that the member granted before
   it lost data have expired by then, because a candidate counts a vote only in the attempt that asked. (Michael et
   al., Recovering Shared Objects Without Stable Storage, DISC 2017, show that a forgotten vote may otherwise be counted
   much later.)
2. After that, a quorum has confirmed that this leader still leads, so the member cannot have acknowledged entries of a
   later leader.
3. The member has all entries on its disk that the leader had at that time. These include all committed entries that the
   member has lost.

Before it becomes intact, the member votes for the leader, so that it cannot vote for another candidate in this term.

A member also becomes intact by winning an election in which all voters took part, because none of them has a more
up-to-date log. During a change of members, however, a candidate that is not one of these voters may still count a vote
that the member has forgotten. A member that is not intact therefore becomes a candidate only when its process has run
for `VOTE_EXPIRY_ELECTION_TIMEOUTS` election timeouts. Meanwhile it answers other candidates, as a `RecoveringReply`.
"""

from dataclasses import dataclass
from typing import Final

from coord.core.raft.types import Index, Integrity, Round

VOTE_EXPIRY_ELECTION_TIMEOUTS: Final = 4
"""Number of election timeouts after which no candidate counts a vote from before the loss. An attempt ends after
less than 2 election timeouts; the rest allows for clocks of different speed."""


@dataclass(slots=True)
class PeerRecovery:
    """The leader's state for a peer that is not intact."""

    integrity: Integrity
    since: float
    """Time at which the leader learned of the loss."""
    is_reported: bool
    """Whether the peer itself knows of the loss."""
    goal: tuple[Round, Index] | None = None
    """Round that a quorum must confirm, and index that the peer must have on its disk. None until condition 1 in the
    module's docstring holds."""
    is_over: bool = False
    """Whether the leader has told the peer that it is intact. The peer's next reply confirms that it has received the
    message."""
