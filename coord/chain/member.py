"""One process in a chain, without I/O; see the package's docstring."""

from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum
from itertools import takewhile
from math import inf
from typing import Final, Protocol

from coord.chain.messages import (
    NONE,
    UNUSABLE,
    Ask,
    Chain,
    ChainMessage,
    Down,
    Enter,
    Granted,
    Order,
    Process,
    Renew,
    Report,
    Told,
    Update,
    Write,
)

RENEWALS: Final = 8
"""Number of requests for a lease during its duration."""

REPEAT_AFTER: Final = 0.2
"""Interval at which a member reports what it has, so that lost messages are sent again."""

Outgoing = tuple[int, ChainMessage]
"""Receiving member, and message."""


class Phase(Enum):
    OUT = "not in the chain"
    SYNCING = "waits for its predecessor"
    SERVING = "has all data of its version"


class Data(Protocol):
    """The data of a chain on one member."""

    def copy(self) -> bytes:
        """Return everything that is applied."""
        ...

    def replace(self, state: bytes) -> None:
        """Replace everything by a copy from another member."""
        ...


_SERVING: Final = Phase.SERVING  # for each read: an attribute of an enum is slow


class ChainMember:
    """The caller stores what `take_unsaved` returns and reports it with `saved`, then applies what `take_committed`
    returns, then calls the functions from `take_answered`, and sends the messages from `finish_turn`."""

    def __init__(
        self, me: Process, duration: float, data: Data, complete_in: int, applied: int, updates: Sequence[Update]
    ) -> None:
        """`duration`: of a lease, in seconds. The others: what the disk contains."""
        self.me = me
        self.duration = duration
        self._data = data
        self.version = 0
        self.order: Order = ()
        self._quorum = 1
        self.phase = Phase.OUT
        self.complete_in = complete_in
        """Last version in which this process, or an earlier one with this disk, had all data."""
        self.applied = self.committed = applied
        """`Update.last` of the last update that is applied, and of the last one that is known to be committed."""
        self.updates = deque(updates)
        """Updates that are not applied yet."""
        self.received = self.durable = updates[-1].last if updates else applied
        """`Update.last` of the last update that is in memory, and of the last one that is on the disk."""
        self._is_usable = False
        """Whether the data is of the previous version, so that only the missing updates are needed."""
        self._unsaved: list[Update] = []
        self._outbox: list[Outgoing] = []
        self._is_linked = False
        """Whether the successor has begun this version."""
        self._request: Report | None = None
        """Successor's request for missing data, until it is answered."""
        self._sent = 0
        """Last update that was sent to the successor."""
        self._reported = 0
        """Last commit that was reported to the predecessor."""
        self._report_at = -inf

        self.lease_until = -inf
        self._renewals: dict[int, float] = {}
        """Time at which each unanswered request for a lease was sent."""
        self._renewal = 0
        self._renew_at = -inf

        self._settled_at = 0
        """Last update that an earlier version may have committed. The tail knows what is committed only when it has
        committed these."""
        self._asked: list[tuple[int, int]] = []
        """(sender, question) of each question to this process, the tail."""
        self._asking: list[Callable[[], None]] = []
        self._questions: dict[int, list[Callable[[], None]]] = {}
        """Reads that wait for the tail's answer, by question. The answer to a later question is also theirs."""
        self._answered: list[Callable[[], None]] = []
        self._question = 0
        self._asked_at = -inf

    @property
    def is_head(self) -> bool:
        return self.phase is Phase.SERVING and self.order[0] == self.me

    @property
    def is_tail(self) -> bool:
        return self.phase is Phase.SERVING and self.order[-1] == self.me

    def may_serve(self, now: float) -> bool:
        """Return whether reads may be answered."""
        return self.phase is _SERVING and now < self.lease_until

    def _neighbour(self, distance: int) -> int:
        """Return the member before (-1) or after (1) this one; 0 if there is none."""
        position = self.order.index(self.me) + distance
        return self.order[position].member if 0 <= position < len(self.order) else 0

    def _predecessors(self, order: Order) -> set[Process]:
        return set(takewhile(lambda process: process != self.me, order))

    # Versions.

    def configure(self, chain: Chain) -> None:
        """Begin a version of the chain."""
        version, order, self._quorum, _ = chain
        assert version > self.version, "versions are numbered in the order of the log"
        # A former successor may lack updates that this process has, and would use their numbers for other writes.
        is_overtaken = not self._predecessors(order) <= self._predecessors(self.order)
        self._is_usable = self.phase is not Phase.OUT and self.complete_in == version - 1 and not is_overtaken
        self.version, self.order = version, order
        self._is_linked = False
        self._request = None
        self._reported = 0
        self._report_at = -inf
        self._asked.clear()
        self._ask_again()
        if self.me not in order:
            self.phase = Phase.OUT
        elif order[0] == self.me:
            self._serve()
        else:
            self.phase = Phase.SYNCING

    def lose_data(self) -> None:
        """Record that the disk has lost data. A predecessor replaces it; the head must leave the chain."""
        self.complete_in = NONE
        self._is_usable = False
        if self.phase is Phase.SERVING:
            self.phase = Phase.SYNCING if self._neighbour(-1) else Phase.OUT

    def _serve(self) -> None:
        self._settled_at = self.received
        self.phase = Phase.SERVING
        self.complete_in = self.version
        # Nothing is sent on or committed until `complete_in` is stored: the leader compares disks by it after a crash.
        self.durable = UNUSABLE

    # Reads that need the tail.

    def ask_tail(self, then: Callable[[], None]) -> None:
        """Call `then` when everything that was committed before this call is applied here."""
        self._asking.append(then)

    def _ask_again(self) -> None:
        for waiting in self._questions.values():
            self._asking += waiting
        self._questions.clear()

    def take_answered(self) -> list[Callable[[], None]]:
        answered, self._answered = self._answered, []
        return answered

    # Writes.

    def number(self, write: Write, count: int, zxid: int, wall_ms: int) -> None:
        """Append a write with `count` commands to the history. Only the head does this. `zxid`: last one of this
        server."""
        assert self.is_head, "only the head orders writes"
        first = max(self.received, zxid) + 1
        self._append(Update(first, first + count - 1, self.received, wall_ms, write))

    def _append(self, update: Update) -> None:
        assert update.before == self.received, "updates arrive in order"
        self.updates.append(update)
        self.received = update.last
        self._unsaved.append(update)

    def take_unsaved(self) -> list[Update]:
        """Return the updates to store."""
        unsaved, self._unsaved = self._unsaved, []
        return unsaved

    def saved(self, last: int) -> None:
        """Report that the data up to this update is durable."""
        self.durable = max(self.durable, min(last, self.received))

    def take_committed(self) -> list[Update]:
        """Return the updates to apply."""
        if self.is_tail and len(self.order) >= self._quorum:
            self.committed = max(self.committed, self.durable)
        committed: list[Update] = []
        while self.updates and self.updates[0].last <= self.committed:
            committed.append(self.updates.popleft())
            self.applied = committed[-1].last
        return committed

    # Messages.

    def on_message(self, sender: int, message: ChainMessage, now: float) -> list[Write]:
        """Handle a message. Return writes to `number`, if this process is the head."""
        if isinstance(message, Granted):
            sent_at = self._renewals.pop(message.number, -inf)
            self.lease_until = max(self.lease_until, sent_at + self.duration / 2)
        elif not isinstance(message, Renew) and message.version == self.version and self.phase is not Phase.OUT:
            match message:
                case Enter(writes=writes) if self.is_head:
                    return writes
                case Report() if sender == self._neighbour(1):
                    self._commit(message.committed)
                    if message.asks:
                        self._request = message
                case Down() if sender == self._neighbour(-1):
                    self._on_down(message)
                case Ask() if self.is_tail:
                    self._asked.append((sender, message.question))
                case Told() if sender == self.order[-1].member:
                    self._commit(message.committed)
                    for question in [each for each in self._questions if each <= message.question]:
                        self._answered += self._questions.pop(question)
        return []

    def _commit(self, last: int) -> None:
        self.committed = max(self.committed, min(last, self.received))

    def _answer(self, successor: int, message: Report) -> None:
        """Send what the successor lacks. At the end of a turn, a copy has all that the successor has committed."""
        if self.durable < self._settled_at:
            return  # the answer would lack updates that an earlier version may have committed
        self._request = None
        self._is_linked = True
        self._sent = self.durable
        updates = [update for update in self.updates if update.last <= self.durable]
        if message.received >= self.applied:
            updates = [update for update in updates if update.last > message.received]
            self._outbox.append((successor, Down(self.version, updates, True)))
        else:
            self._outbox.append((successor, Down(self.version, updates, True, self._data.copy(), self.applied)))

    def _on_down(self, message: Down) -> None:
        if message.state and message.applied > (self.received if self._is_usable else UNUSABLE):
            self._data.replace(message.state)  # first, because it may refuse the copy
            self.updates.clear()
            self._unsaved.clear()
            self.applied = self.committed = self.received = message.applied
            self.durable = UNUSABLE  # until the copy is stored
            self._is_usable = True
        if not self._is_usable:
            return
        for update in message.updates:
            if update.before > self.received:
                return  # an earlier message was lost; the next report asks for it
            if update.last > self.received > update.before:
                self._is_usable = False  # the predecessor's history is another one: take it over
                return
            if update.last > self.received:
                self._append(update)
        if message.is_answer and self.phase is Phase.SYNCING:
            self._serve()

    # Time.

    def next_deadline(self) -> float:
        """Return the time of the next turn that this process needs."""
        if self._answered:
            return -inf
        return min(self._renew_at, self._report_at if self._has_predecessor else inf)

    @property
    def _has_predecessor(self) -> bool:
        return self.phase is not Phase.OUT and self.order[0] != self.me

    def finish_turn(self, leader: int | None, now: float) -> list[Outgoing]:
        """Return the messages of this turn."""
        if now >= self._renew_at:
            self._renew_at = now + self.duration / RENEWALS
            if leader is not None:
                self._renewal += 1
                self._renewals = {number: at for number, at in self._renewals.items() if now - at < self.duration}
                self._renewals[self._renewal] = now
                renew = Renew(self._renewal, self.me.incarnation, self.version, self.complete_in, self.durable)
                self._outbox.append((leader, renew))
        if self._request is not None and self.phase is Phase.SERVING:
            self._answer(self._neighbour(1), self._request)
        if self._is_linked and self.durable > self._sent:
            updates = [update for update in self.updates if self._sent < update.last <= self.durable]
            self._sent = self.durable
            self._outbox.append((self._neighbour(1), Down(self.version, updates, False)))
        if self._has_predecessor:
            self._report(now)
        if self.phase is Phase.SERVING:
            self._ask(now)
        outbox, self._outbox = self._outbox, []
        return outbox

    def _report(self, now: float) -> None:
        asks = now >= self._report_at
        is_news = self.phase is Phase.SERVING and self.committed > self._reported
        if not asks and not is_news:
            return
        if asks:
            self._report_at = now + REPEAT_AFTER
        received = self.received if self._is_usable else UNUSABLE
        self._reported = self.committed
        self._outbox.append((self._neighbour(-1), Report(self.version, received, self.committed, asks)))

    def _ask(self, now: float) -> None:
        if self.is_tail:
            if self.committed >= self._settled_at:
                self._outbox += [
                    (sender, Told(self.version, question, self.committed)) for sender, question in self._asked
                ]
                self._answered += self._asking
                self._asked, self._asking = [], []
            return
        if self._asking:
            self._question += 1
            self._questions[self._question], self._asking = self._asking, []
        elif not self._questions or now < self._asked_at + REPEAT_AFTER:
            return
        # The same question again if the answer is late: on a slow link, the answer to the first one must still count.
        self._asked_at = now
        self._outbox.append((self.order[-1].member, Ask(self.version, self._question)))
