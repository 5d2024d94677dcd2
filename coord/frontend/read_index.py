"""Linearizable reads with ReadIndex: wait until this server has applied everything that was committed before the
request (Ongaro's thesis, section 6.4).

All requests of one turn share one round. Raft answers with a log index. The requests continue when this server has
applied the log up to that index. Raft drops ReadIndex requests when the leader changes, so an unanswered round is
repeated.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Protocol

from coord.frontend.budget import Budget
from coord.raft.types import Index

Waiter = Callable[[Index], None]
"""Callback that is called once, with the confirmed index, when everything up to that index is applied."""

# Seconds after which an unanswered round is repeated. A round takes a round trip to the leader and another from the
# leader to a quorum. During an election it lasts until there is a new leader. Repeating a round costs one message.
RETRY_AFTER = 0.25


_STEP = 8
"""Number of waiters called between two checks of the budget. The number is small, because one waiter may release all
waiting writes of a connection."""


class IndexSource(Protocol):
    """Provider of read indexes, such as Raft. The answer to a request is passed to `ReadIndexWaiters.confirm`."""

    def read_index(self, request: int, now: float, /) -> None: ...


@dataclass(slots=True)
class _Round:
    """A ReadIndex request that is not answered yet."""

    asked_at: float
    waiters: list[Waiter] = field(default_factory=list)


class ReadIndexWaiters:
    """Requests that wait for a read index, and then until that index is applied."""

    def __init__(self, retry_after: float = RETRY_AFTER) -> None:
        self._retry_after = retry_after
        self._fresh: list[Waiter] = []
        """Waiters for which the next `ask` requests an index."""
        self._asked: dict[int, _Round] = {}
        """Unanswered rounds by request number, the oldest first."""
        self._confirmed: list[tuple[Index, list[Waiter]]] = []
        """Waiters whose index is known, but not applied yet."""
        self._due: deque[tuple[Index, Waiter]] = deque()
        """Waiters whose index is applied, and that were not called yet."""
        self.is_due = False
        """Whether `release` has left waiters for the next turn."""
        self.count = 0
        """Number of waiters that were not called yet. While it is 0, `ask` and `release` have no work."""
        self._next_request = 1

    def add(self, waiter: Waiter) -> None:
        """Call `waiter` when this server has applied everything that is committed now."""
        self._fresh.append(waiter)
        self.count += 1

    def ask(self, source: IndexSource, now: float) -> None:
        """Send one ReadIndex request for all new waiters, and for the waiters whose request was not answered within
        `retry_after`."""
        if self._asked and self._oldest() + self._retry_after <= now:
            for request in [number for number, one in self._asked.items() if one.asked_at + self._retry_after <= now]:
                self._fresh += self._asked.pop(request).waiters
        if self._fresh:
            assert self._next_request not in self._asked, "each round has a number of its own"
            source.read_index(self._next_request, now)
            self._asked[self._next_request] = _Round(now, self._fresh)
            self._next_request += 1
            self._fresh = []

    def confirm(self, request: int, index: Index) -> None:
        """Handle Raft's answer. An answer to a request that was repeated meanwhile is dropped."""
        asked = self._asked.pop(request, None)
        if asked is not None:
            self._confirmed.append((index, asked.waiters))

    def release(self, applied: int, budget: Budget) -> None:
        """Call the waiters whose index is applied, until the budget is spent."""
        if self._confirmed:
            for index, waiters in self._confirmed:
                if index <= applied:
                    self._due += [(index, waiter) for waiter in waiters]
            self._confirmed = [entry for entry in self._confirmed if entry[0] > applied]
        due = self._due
        if not due:
            return
        budget.begin()
        while due:
            index, waiter = due.popleft()
            assert index <= applied, "a read sees everything that was committed before the read began"
            self.count -= 1
            waiter(index)
            if not len(due) % _STEP and budget.is_spent:
                break
        self.is_due = bool(due)

    def next_deadline(self) -> float:
        """Return the time at which the oldest unanswered round is repeated; infinity if all rounds are answered."""
        return self._oldest() + self._retry_after if self._asked else inf

    def _oldest(self) -> float:
        return next(iter(self._asked.values())).asked_at
