"""Leader lease: linearizable reads without a round, as long as the clocks of the members keep their limit (Ongaro's
thesis, section 6.4.1).

A lease saves the round trip from the leader to a majority for each read. But it reduces availability, because elections
must wait until the lease ends, and it depends on the clocks. Therefore leases are off by default
(`Config.lease_reads`).

    promise     A member that accepts an Append or a snapshot offer at time c, by its own clock, does not help to
                replace that leader before c + T, where T is its election timeout: it grants no vote and no pre-vote,
                and does not become a candidate. Each answer says so (`AppendReply.lease_ms`).
    lease       The leader knows the time s at which it started a heartbeat's round, by its own clock. Answers to that
                round or to a later one belong to messages that were sent after s, so each of these promises lasts at
                least until s + T * (1 - d), by the leader's clock. As long as a majority is bound by promises (during a
                membership change: a majority of both sets), no other member can become leader, and this leader's
                read index covers all committed entries (`reads`).

d is `Config.max_clock_drift`: while the fastest clock of any member advances by one second, the slowest must advance by
at least 1 - d. "Clock" means the one that `now` is read from. A clock that stands still while a virtual machine is
frozen violates the limit; a clock that continues while a process is stopped does not.

Leases are correct because of these rules:

1. A promise binds the member, not its role: it remains valid when the connection, the leader or the term changes. A
   member that starts may have given a promise just before its restart, so it makes no election possible for T.
2. The leader votes for another member only after it has stepped down, and answers no reads from then on.
3. TimeoutNow asks a peer to start an election in spite of all promises, and may arrive at any time within the term. So
   a leader that has ever sent TimeoutNow stops using leases. A peer that receives it is released from its promise.
4. A lease counts from the start of a round, not from its answers. Promises count if they come from voters of the newest
   configuration, however old they are: a promise that a learner gave is valid when it has become a voter.
5. An entry of the leader's own term is committed, as for every read (`reads`).
6. All inputs of a turn arrived before its `now` was read. Writes that were acknowledged before a read was requested
   were committed before `now`, when no other member could lead. So a leader that is suspended between reading the clock
   and answering is late but not wrong: the read took place at `now`, which is between request and answer.

A member without the option gives no promises. The leader then uses no lease, unless a majority gives promises. Each
promise contains its own length, so members may have different election timeouts. A promise does not survive a restart
with other settings: to turn the option off, or to shorten T, the member must be down for the old T.
"""

from collections import deque
from math import inf
from typing import NamedTuple

from .config import Config
from .types import Round

NEVER = -inf
"""End of a promise that was not given."""


class Promise:
    """Promise of a member not to help to replace its leader, and when it ends."""

    __slots__ = ("_length", "heard_at", "lease_ms", "until")

    def __init__(self, config: Config, now: float) -> None:
        self._length = config.election_timeout if config.lease_reads else 0.0
        self.lease_ms = int(self._length * 1000)
        """Length of the promise in milliseconds, counted from the arrival of the leader's message; 0 for no promise.
        Each answer to the leader contains this value."""
        self.until = NEVER
        """Time at which the promise ends, by this member's clock."""
        self.renew(now)  # the member may have given a promise just before a restart
        self.heard_at = NEVER
        """Time of the latest message of a leader since the start."""

    def renew(self, now: float) -> None:
        """Extend the promise after a message of the leader."""
        self.heard_at = now
        if self.lease_ms:
            self.until = now + self._length

    def release(self) -> None:
        """End the promise, because the leader itself asked to be replaced."""
        self.until = NEVER

    def binds(self, now: float) -> bool:
        """Return whether the promise is still in force."""
        return now < self.until


class Heartbeat(NamedTuple):
    """A round that the leader has started as a heartbeat."""

    round: Round
    begun_at: float
    """Start of the round, by the leader's clock."""


class Heartbeats:
    """Start times of a leader's latest heartbeat rounds, from which it computes round trips and leases."""

    __slots__ = ("_begun",)

    def __init__(self, config: Config) -> None:
        # A lease from an older heartbeat would have expired.
        count = int(config.election_timeout / config.heartbeat_interval) + 1
        self._begun: deque[Heartbeat] = deque(maxlen=count)

    def begin(self, round_: Round, now: float) -> None:
        self._begun.append(Heartbeat(round_, now))

    def confirmed_by(self, round_: Round) -> Heartbeat | None:
        """Return the newest heartbeat that is not newer than this round, with its start time; None if that heartbeat is
        so old that it is no longer stored."""
        for heartbeat in reversed(self._begun):
            if heartbeat.round <= round_:
                return heartbeat
        return None
