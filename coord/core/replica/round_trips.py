"""Measures the round trips to the other members, for `coord doctor`.

Heartbeats measure only the leader's links (`MemberStatus.round_trip_ms`). The links between followers matter after the
next election. So each request for the status makes this member ping the other members, and a later status has the
results (`MemberStatus.pings_ms`). A cluster whose status is not requested sends no pings.

A member gets the next ping only when it has answered the previous ping. So a short stall spoils only one sample.
"""

from collections import deque
from dataclasses import replace
from math import inf
from typing import Final

from coord.core.raft import MemberId
from coord.core.raft.types import MAX_NUMBER
from coord.core.replica.context import ReplicaContext
from coord.core.replica.messages import Ping, Pong
from coord.core.replica.subsystem import Subsystem
from coord.core.status import PINGS_KEPT, ServerStatus

LOST_AFTER: Final = 1.0
"""Seconds after which an unanswered ping no longer delays the next ping. A later answer still counts."""

MAX_SAMPLE_AGE: Final = 10.0
"""Seconds for which a sample describes the link."""

_WRAP: Final = MAX_NUMBER + 1


class RoundTrips(Subsystem):
    """Answers pings, and keeps the newest round trips of this member's own pings."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._is_wanted = False
        """Whether the status was requested since the last tick."""
        self._unanswered: dict[MemberId, float] = {}
        """Time of the newest ping to each member that has not answered since."""
        self._samples: dict[MemberId, deque[tuple[float, float]]] = {}
        """(time of the answer, round trip in ms) of the newest pings to each member."""
        self.message_handlers = {Ping: self._on_ping, Pong: self._on_pong}

    def tick(self, now: float) -> None:
        if not self._is_wanted:
            return
        self._is_wanted = False
        raft = self._context.raft
        for member in raft.configuration.members:
            if member != raft.member and now >= self._unanswered.get(member, -inf) + LOST_AFTER:
                self._unanswered[member] = now
                self._context.outbox.send(member, Ping(round(now * 1e6) % _WRAP))

    def _on_ping(self, sender: MemberId, ping: Ping) -> None:
        self._context.outbox.send(sender, Pong(ping.sent_us))

    def _on_pong(self, sender: MemberId, pong: Pong) -> None:
        now = self._context.clock.now
        milliseconds = (round(now * 1e6) - pong.sent_us) % _WRAP / 1000
        self._unanswered.pop(sender, None)
        if milliseconds < MAX_SAMPLE_AGE * 1000:
            self._samples.setdefault(sender, deque(maxlen=PINGS_KEPT)).append((now, milliseconds))

    def report(self, status: ServerStatus) -> ServerStatus:
        """Add the recent round trips to the status, and ask for the next pings."""
        self._is_wanted = True
        self._context.schedule.wake()
        members, oldest = dict(status.members), self._context.clock.now - MAX_SAMPLE_AGE
        for member, samples in self._samples.items():
            if member in members:
                members[member] = replace(members[member], pings_ms=tuple(ms for at, ms in samples if at > oldest))
        return replace(status, members=members)
