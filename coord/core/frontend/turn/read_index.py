"""Linearizable reads with ReadIndex: wait until this server has applied everything that was committed before the
request (Ongaro's thesis, section 6.4).

All requests of one turn share one round. Raft answers with a log index. The requests continue when this server has
applied the log up to that index. Raft drops ReadIndex requests when the leader changes, so an unanswered round is
followed by another round. The first answer counts: the index of a round is also valid for the requests of all earlier
rounds, so reads also finish if a round trip takes longer than `RETRY_AFTER`.

The index may be uncommitted (`coord.core.raft.reads`). If the leader changes before the commit, a new round is started.
"""

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Annotated, Final

from coord.core.frontend.turn.budget import Budget
from coord.core.limits import Limit
from coord.core.raft import Index, Raft

Waiter = Callable[[Index], None]
"""Callback that is called once, with the confirmed index, when everything up to that index is applied."""

# Seconds after which an unanswered round is repeated. A round takes a round trip to the leader and another from the
# leader to a quorum. During an election it lasts until there is a new leader. Repeating a round costs one message.
RETRY_AFTER = 0.25


_STEP: Final[Annotated[int, Limit(smallest=1)]] = 8
"""Number of waiters called between two checks of the budget. The number is small, because one waiter may release all
waiting writes of a connection."""


class ReadIndexWaiters:
    """Requests that wait for a read index, and then until that index is applied."""

    def __init__(self) -> None:
        self._new_waiters: list[Waiter] = []
        """Waiters for which the next `ask` requests an index."""
        self._asked: deque[tuple[int, list[Waiter]]] = deque()
        """Waiters without an index, with the number of the first round that was asked for them; the oldest first."""
        self._asked_at = 0.0
        """Time of the newest round."""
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
        self._new_waiters.append(waiter)
        self.count += 1

    def ask(self, raft: Raft, now: float) -> None:
        """Send one ReadIndex request if there are new waiters, or if the newest request was not answered within
        `RETRY_AFTER`."""
        if self._new_waiters:
            self._asked.append((self._next_request, self._new_waiters))
            self._new_waiters = []
        elif now < self.next_deadline():
            return

        raft.read_index(self._next_request, now)
        self._next_request += 1
        self._asked_at = now

    def confirm(self, request: int, index: Index) -> None:
        """Handle Raft's answer, which is valid for all waiters that were added before this request."""
        while self._asked and self._asked[0][0] <= request:
            self._confirmed.append((index, self._asked.popleft()[1]))

    def repeat_uncommitted(self, commit_index: Index) -> None:
        """Ask again for the waiters whose index is not committed. Call this when the leader changes: the new leader may
        lack these entries, so the log might not reach their index for a long time."""
        self._new_waiters += [
            waiter for index, waiters in self._confirmed if index > commit_index for waiter in waiters
        ]
        self._confirmed = [entry for entry in self._confirmed if entry[0] <= commit_index]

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
        """Return the time at which the newest round is repeated; infinity if all waiters have an index."""
        return self._asked_at + RETRY_AFTER if self._asked else inf
