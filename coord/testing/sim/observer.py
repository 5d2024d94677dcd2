"""Interface through which a test watches a simulated server, for example to check invariants.

Each start of a server gets a new observer, or none: `coord.simulated()` has no observers. An observer can raise an
error, which ends the simulation.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from coord.core.assembly import ServerParts
from coord.core.frontend.inputs import ConnectionId, Replies
from coord.core.raft import Persist
from coord.core.raft.types import MemberId
from coord.core.replica.disk_requests import DiskRequest, SnapshotAnswer
from coord.core.replica.messages import PeerMessage
from coord.server.storage.store import Store
from coord.testing.sim.timing.clock import RandomStopwatch

type Messages = Sequence[tuple[MemberId, Sequence[PeerMessage]]]
"""Messages of one turn for other members, grouped by frame."""


class ProcessObserver(Protocol):
    """Observer of a server's turns, and of the work of its disk."""

    def on_replica(self, parts: ServerParts, stopwatch: RandomStopwatch) -> None:
        """The process has built its replica, which measures its turns with `stopwatch`. This is the first call."""

    def on_turn_begin(self) -> None:
        """The process has woken up for a turn."""

    def on_link(self, peer: MemberId) -> None:
        """The handshake with another member has succeeded."""

    def on_messages(self, messages: Messages, frames: Sequence[bytes]) -> None:
        """The process is about to send messages to other members, in these frames."""

    def on_received(self, connection: ConnectionId, data: bytes) -> None:
        """Bytes of a client have arrived. The process reads them in a later turn."""

    def on_replies(self, replies: Replies) -> None:
        """A turn has produced this output for clients, and has sent none of it yet."""

    def on_sent(self, connection: ConnectionId, data: bytes) -> None:
        """The process sends one chunk of that output. A process that is killed does not send all chunks."""

    def on_turn_end(self) -> None:
        """The process has completed a turn."""

    def on_write(self, persists: Sequence[Persist]) -> None:
        """A write to the log begins."""

    def on_durable(self, persists: Sequence[Persist]) -> None:
        """A write to the log has become durable."""

    def on_disk_requests(self, items: Sequence[DiskRequest]) -> None:
        """The driver submits the disk requests of one turn."""

    def on_snapshot_answer(self, answer: SnapshotAnswer) -> None:
        """The snapshot thread has completed an item of work that has an answer."""


type Observe = Callable[[MemberId, Store], ProcessObserver]
"""Returns the observer for a new process of a member, which has just recovered this store from its disk."""
