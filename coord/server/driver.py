"""The server's main loop, which connects the replica with sockets, disk and clock.

A server works in turns. Each turn handles all inputs that became ready since the last one, and then usually sends one
frame to each peer, one write to the disk and one chunk to each client. While the disk or the network is busy, the next
turn's batch grows. Back-pressure results from this. The leader's proposer and `coord.server.storage.disk` add group
commit.

The order of the steps at the end of `drive` matters (see `coord.core.raft`):

  send     Raft's messages go first, so that the leader's entries are replicated while the leader writes them to its own
           disk (Ongaro's thesis, section 10.2.1). Votes and acknowledgements must be durable before they are sent, so
           they are in `messages` only after the disk has answered with `Persisted`.
  submit   The disk gets this turn's writes, in order. It starts at once, and works in parallel.
  apply    The replica applies committed entries. This is the long part of a busy turn; the other members already work
           in parallel.
  reply    Clients get watch events before the replies that reveal the same change, and replies in request order.
  work     The disk writes a piece of a snapshot, if a snapshot is in progress. A piece takes a millisecond, and delays
           only the next turn.

`coord.testing.sim` runs this coroutine with a virtual hub, disk and clock. It awaits only `hub.gather`.
"""

from collections.abc import Sequence
from typing import NoReturn, Protocol

from coord.core.frontend.inputs import Replies
from coord.core.raft import Persist
from coord.core.raft.types import MemberId
from coord.core.replica.disk_requests import DiskRequest
from coord.core.replica.inputs import Input
from coord.core.replica.messages import PeerMessage
from coord.core.replica.replica import Replica


class Hub(Protocol):
    """All sockets of a server, real or virtual."""

    async def gather(self, until: float, take_clients: bool) -> Sequence[Input]:
        """Return all inputs that are ready, up to a limit in bytes. If no input is ready, wait for one, at most until
        the clock reads `until`.

        If `take_clients` is false, nothing is read from clients: their requests wait in their sockets (back-pressure).
        """
        ...

    def send(self, messages: Sequence[tuple[MemberId, Sequence[PeerMessage]]]) -> None:
        """Send each frame to its member. A frame is dropped if the link to its member is down."""
        ...

    def reply(self, replies: Replies) -> None:
        """Send chunks to clients. Connections in `closing` are closed when their data is sent."""
        ...


class DiskQueue(Protocol):
    """Writes data to the disk in order, and answers with `Persisted` through the hub."""

    def submit(self, persist: Persist | None) -> None: ...

    def work(self, items: Sequence[DiskRequest]) -> None:
        """Execute disk requests in order, independent of the log. Answers come through the hub."""
        ...


class Clock(Protocol):
    """The clocks of a server, real or virtual."""

    def now(self) -> float:
        """Return the monotonic time in seconds. The value has no meaning outside this process."""
        ...

    def wall_ms(self) -> int:
        """Return milliseconds since 1970, for ctime, mtime and display. Only the start on a copy decides by it."""
        ...


async def drive(replica: Replica, hub: Hub, disk: DiskQueue, clock: Clock) -> NoReturn:
    """Run the replica's turns. All changes of the replica's state happen in this loop."""
    while True:
        batch = await hub.gather(replica.next_deadline(), not replica.is_congested)
        replica.begin_turn(clock.now(), clock.wall_ms())
        for item in batch:
            replica.handle(item)
        ready = replica.take_ready()
        hub.send(ready.messages)
        disk.submit(ready.persist)
        hub.reply(replica.apply(ready))
        disk.work(replica.take_disk_requests())
