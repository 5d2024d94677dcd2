"""Start times of a leader's heartbeats, from which the leader measures the round trip to each peer."""

from collections import deque
from typing import NamedTuple

from coord.core.raft.config import Config
from coord.core.raft.types import Round


class Heartbeat(NamedTuple):
    """A round that the leader has started as a heartbeat."""

    round: Round
    begun_at: float
    """Start of the round, by the leader's clock."""


class Heartbeats:
    """Start times of a leader's latest heartbeat rounds."""

    __slots__ = ("_begun",)

    def __init__(self, config: Config) -> None:
        # Round trips are measured up to the election timeout, after which a peer no longer counts for the quorum.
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
