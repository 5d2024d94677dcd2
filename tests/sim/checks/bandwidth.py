"""Check that a member does not repeat data that still waits on a slow link.

A repetition after a fixed timeout makes the queue longer, so that more timeouts expire. The link then carries only
repetitions, and heartbeats and entries wait behind them.
"""

from collections import defaultdict
from collections.abc import Hashable, Sequence
from typing import Final

from coord.core.raft.types import MemberId
from coord.core.replica.messages import Deltas, Forward, HistoryPart, PeerMessage, SnapshotChunk
from coord.core.replica.replica import Replica
from coord.testing.sim.network.links import SimulatedLinks
from coord.testing.sim.violation import Violation

REPETITIONS: Final = "a slow link is not filled with repetitions"

LONG_BYTES: Final = 10_000
"""Length from which data counts. Short messages may be repeated, because they find out whether the link works."""

MAX_COPIES: Final = 2
"""Number of equal messages that may wait. A member repeats its commands when it is told of a new link."""


class Repetitions:
    """The long messages of one process that wait on its links."""

    def __init__(self, replica: Replica, links: SimulatedLinks) -> None:
        self._replica = replica
        self._links = links
        self._sent: defaultdict[MemberId, list[tuple[bytes, Hashable]]] = defaultdict(list)
        """Frame and content of each such message, by receiver."""

    def on_frame(self, receiver: MemberId, messages: Sequence[PeerMessage], frame: bytes) -> None:
        """Check a frame that the process is about to send."""
        if len(frame) < LONG_BYTES:
            return
        waiting = set(map(id, self._links.waiting(self._replica.member, receiver)))
        sent = self._sent[receiver] = [item for item in self._sent[receiver] if id(item[0]) in waiting]
        for message in messages:
            if (content := self._content_of(message)) is None:
                continue
            if sum(earlier == content for _, earlier in sent) >= MAX_COPIES:
                what = f"the same {type(message).__name__} to member {receiver} for the {MAX_COPIES + 1}rd time"
                raise Violation(REPETITIONS, f"member {self._replica.member} sends {what}, and none has passed")
            sent.append((frame, content))

    def _content_of(self, message: PeerMessage) -> Hashable:
        """Return a value that is equal for the repetitions of a long message; None for other messages."""
        match message:
            case Forward(block) if len(block) >= LONG_BYTES:
                return block, self._replica.led_since  # each change of the leader is a reason to send it again
            case SnapshotChunk(data=data) if len(data) >= LONG_BYTES:
                return message.log_id, message.offset
            case HistoryPart(fetch, data=data) if len(data) >= LONG_BYTES:
                return fetch.zxid, fetch.skip, fetch.offset
            case Deltas(parts=[part, *_]) if len(repr(message.parts)) >= 4 * LONG_BYTES:
                return part.changes.id, part.after, message.receiver
        return None
