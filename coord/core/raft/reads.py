"""ReadIndex: linearizable reads without a log entry (Ongaro's thesis, section 6.4).

    1  The leader must have committed an entry of its term: before that, its commit index may be too low (etcd #7331).
    2  The index of a read is the highest index that any member may have committed at the start of its round: the
       leader's commit index, or the highest `durable_index` that it has sent (`follower`).
    3  A majority must confirm the leader in a round that started after the request arrived (etcd #20418). A follower
       that asks confirms it by asking. With the leader, it is a majority of three voters, so they need no round.
       A follower that has lost data says so in its request, and does not count (`recovery`).
    4  The member that asked waits until it has applied that index, and then answers from its own state.

All requests of a turn share one round, whose number is part of the Appends that are sent in that turn. A follower sends
the reads of a turn to the leader as one read batch, and gets only the index back.

Reads are not retried here. When the leader is lost, waiting requests are dropped: a read does not change the log, and
the caller knows whether its client still waits for the answer.
"""

from collections import deque
from collections.abc import Container
from dataclasses import dataclass, field

from coord.core.raft.types import Index, MemberId, Round


@dataclass(frozen=True, slots=True)
class ReadRequest:
    """One read, or one read batch of a follower."""

    asker: MemberId | None
    """Follower that asked; None for this member itself."""
    number: int
    """Number of the follower's read batch, or the number that our own caller gave to its request."""


@dataclass(slots=True)
class ReadRounds:
    """Reads of a leader: reads that wait for a round to start, and reads whose round is in progress."""

    waiting: list[ReadRequest] = field(default_factory=list)
    under_way: deque[tuple[Round, Index, list[ReadRequest]]] = field(default_factory=deque)
    """(round, read index at the round's start, reads) of each unconfirmed round, oldest first."""

    def start(self, round_: Round, read_index: Index) -> None:
        """Assign all waiting reads to this round, whose number was not sent in any message yet."""
        assert not self.under_way or self.under_way[-1][0] < round_, "a round is never used twice"
        self.under_way.append((round_, read_index, self.waiting))
        self.waiting = []

    def take_from(self, askers: Container[MemberId | None], read_index: Index) -> list[tuple[Index, ReadRequest]]:
        """Remove and return the waiting reads of these followers."""
        found = [(read_index, request) for request in self.waiting if request.asker in askers]
        self.waiting = [request for request in self.waiting if request.asker not in askers]
        return found

    def take_confirmed(self, round_: Round) -> list[tuple[Index, ReadRequest]]:
        """Remove and return the reads of this round and of older rounds, once a majority has confirmed this round."""
        confirmed: list[tuple[Index, ReadRequest]] = []
        while self.under_way and self.under_way[0][0] <= round_:
            _, index, requests = self.under_way.popleft()
            confirmed += [(index, request) for request in requests]
        return confirmed


@dataclass(slots=True)
class ForwardedReads:
    """Reads of a follower: reads that wait for the end of the turn, and the read batches that were sent to the
    leader."""

    waiting: list[int] = field(default_factory=list)
    asked: deque[tuple[int, list[int]]] = field(default_factory=deque)
    """(batch number, its requests), oldest first."""

    def send(self, read_batch: int) -> None:
        """Assign all waiting reads to this batch."""
        self.asked.append((read_batch, self.waiting))
        self.waiting = []

    def take_answered(self, read_batch: int) -> list[int]:
        """Remove and return the requests of this batch; empty if the batch was never sent, or was answered before.

        Older batches are dropped: the leader answers in order, so their request or answer was lost.
        """
        while self.asked and self.asked[0][0] <= read_batch:
            number, requests = self.asked.popleft()
            if number == read_batch:
                return requests
        return []
