"""The server's main loop, which connects the replica with sockets, disk and clock.

A server works in turns. Each turn handles all inputs that became ready since the last one, and then sends one frame to
each peer, one write to the disk and one chunk to each client. While the disk or the network is busy, the next turn's
batch grows. Group commit and back-pressure result from this and need no code of their own.

The order of the steps at the end of `drive` matters (see `coord.raft`):

  send     before the disk write, so that the leader's entries are replicated while it writes them itself (Ongaro's
           thesis, section 10.2.1). Votes and acknowledgements, which must be durable first, are in `messages` only
           after the disk has answered with `Persisted`.
  submit   in order. The disk starts at once, and works in parallel.
  apply    committed entries. This is the long part of a busy turn, and peers already work in parallel.
  reply    watch events before the replies that reveal the same change; replies in the order of the requests.
  send     notices of the new commit index, for which nothing on this server waits.
  flush    the loop waits for a fast disk here, after the replies, so that clients work in parallel (measured:
           9 % more writes than with this wait first, with 64 clients and one outstanding request each).
  work     a piece of a snapshot, if one is being written. It takes a millisecond and delays only the next turn.

A turn with only acknowledgements that commit nothing sends a follower's reply, and skips all other steps
(`Replica.end_short_turn`).

`coord.sim` runs this coroutine with a virtual hub, disk and clock. It awaits only `hub.gather`.
"""

from collections.abc import Sequence
from math import inf
from typing import NoReturn, Protocol

from coord.frontend.inputs import Replies
from coord.raft import Persist
from coord.raft.types import MemberId
from coord.replica.inputs import Input
from coord.replica.messages import PeerMessage
from coord.replica.replica import Replica
from coord.replica.snapshots.disk_work import SnapshotWork


class Hub(Protocol):
    """All sockets of a server, real or virtual."""

    async def gather(self, until: float, take_clients: bool) -> Sequence[Input]:
        """Return all inputs that are ready, up to a limit in bytes. Wait for an input if there is none, at most until
        the clock reads `until`.

        If `take_clients` is false, nothing is read from clients: their requests wait in their sockets (back-pressure).
        """
        ...

    def send(self, messages: Sequence[tuple[MemberId, Sequence[PeerMessage]]]) -> None:
        """Send one frame to each of these members. It is dropped if the link is down."""
        ...

    def reply(self, replies: Replies) -> None:
        """Send chunks to clients. Connections in `closing` are closed when their data is sent."""
        ...


class DiskQueue(Protocol):
    """Writes data to the disk in order, and answers with `Persisted` through the hub."""

    def submit(self, persist: Persist | None) -> None: ...

    def flush(self) -> bool:
        """Start writing what was submitted in this turn, or finish it. Return whether the hub has the answer now."""
        ...

    def work(self, items: Sequence[SnapshotWork]) -> None:
        """Execute snapshot work in order, independent of the log. Answers come through the hub."""
        ...


class Clock(Protocol):
    def now(self) -> float:
        """Return monotonic seconds; meaningless outside this process."""
        ...

    def wall_ms(self) -> int:
        """Return milliseconds since 1970, for ctime, mtime and display. No decision depends on them."""
        ...


async def drive(replica: Replica, hub: Hub, disk: DiskQueue, clock: Clock) -> NoReturn:
    """Run the replica's turns. All changes of its state happen here, in order."""
    has_input = False
    while True:
        # With the disk's answer, `gather` returns at once. No deadline is then needed, which allows a short turn.
        until = inf if has_input else replica.next_deadline()
        batch = await hub.gather(until, not replica.is_congested)
        now = clock.now()
        replica.advance_time(now, clock.wall_ms())
        for item in batch:
            replica.handle(item)
        if batch and now < until and (frames := replica.end_short_turn(batch)) is not None:
            hub.send(frames)
            has_input = False
            continue
        ready = replica.take_ready()
        hub.send(ready.messages)
        disk.submit(ready.persist)
        hub.reply(replica.apply(ready))
        hub.send(ready.notices)
        has_input = disk.flush()
        disk.work(replica.take_snapshot_work())
