"""Applies committed entry batches in order, within a time budget for each turn, so that heartbeats can be sent between
two turns."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

from coord.frontend.budget import Budget
from coord.raft.types import EntryBatch
from coord.tree.machine import Machine, OnOutcome, Origin

MAX_ENDED = 500
"""Number of ended sessions and leases that may accumulate within a batch. Handling them takes less than 1 ms."""


class ApplyListener(Protocol):
    """Learns about each entry batch, and can make it wait. A listener overrides only the methods that it needs."""

    def may_begin(self, committed_at: float) -> bool:
        """Return whether the next batch, which was committed at the given time, may be applied now.

        If not, the applier asks again in each turn. The listener must cause a turn when its answer changes.
        """
        return True

    def on_begin(self, batch: EntryBatch) -> None:
        """React to a batch whose first command is applied next."""
        return

    def on_applied(self, batch: EntryBatch) -> None:
        """React to a batch that is completely applied."""
        return


class Applier:
    """The entry batches that are committed, and not completely applied."""

    def __init__(
        self,
        machine: Machine,
        budget: Budget,
        origin: Origin,
        on_outcome: OnOutcome,
        on_many_ended: Callable[[], None],
        on_applied: Callable[[EntryBatch], None],
        listeners: Sequence[ApplyListener] = (),
    ) -> None:
        """`on_outcome` is called after each command of `origin`. `on_many_ended` is called within a batch that has
        ended more than `MAX_ENDED` sessions and leases, and must clear `Machine.ended`. `on_applied` is called after
        each batch, and after the listeners."""
        self._machine = machine
        self._budget = budget
        self._origin = origin
        self._on_outcome = on_outcome
        self._on_many_ended = on_many_ended
        self._on_applied = on_applied
        self._listeners = listeners
        self.committed: deque[tuple[EntryBatch, float]] = deque()
        """The batches, each with the time at which it was committed."""
        self._steps: Iterator[None] | None = None
        """Remaining steps of the first batch."""
        self.has_more = False
        """Whether the next turn can apply more. False while a listener makes the next batch wait."""
        self.is_interrupted = False
        """Whether a batch is partly applied. The state may then show half of a command, so nothing may read it."""

    def add(self, batches: Sequence[EntryBatch], now: float) -> None:
        """Add batches behind all earlier batches."""
        for batch in batches:
            self.committed.append((batch, now))
            self.has_more = True

    def clear(self) -> None:
        """Drop all batches, because the machine continues from another state."""
        self.committed.clear()
        self._steps = None
        self.has_more = self.is_interrupted = False

    def apply(self) -> None:
        """Apply batches until none is left, the budget is spent, or a listener makes a batch wait."""
        assert not self.is_interrupted or self._steps is not None, "an interrupted batch keeps its remaining steps"
        committed, budget = self.committed, self._budget
        budget.begin()
        while committed:
            batch, committed_at = committed[0]
            if self._listeners and self._steps is None and not self._try_begin(batch, committed_at):
                self.has_more = False
                return
            steps = self._steps or self._machine.steps(batch, self._origin, self._on_outcome)
            for _ in steps:
                # Not at each pause: closing the connections of ended sessions could drop the reply to a closeSession.
                if len(self._machine.ended) > MAX_ENDED:
                    self._on_many_ended()
                if budget.is_overspent:  # a batch gets more time, because no request is served until it is applied
                    self._steps = steps
                    self.has_more = self.is_interrupted = True
                    return
            self._steps = None
            self.is_interrupted = False
            committed.popleft()
            for listener in self._listeners:
                listener.on_applied(batch)
            self._on_applied(batch)
            if committed and budget.is_spent:
                break
        self.has_more = bool(committed)

    def _try_begin(self, batch: EntryBatch, committed_at: float) -> bool:
        """Tell the listeners that a batch begins. Return False instead if a listener makes the batch wait."""
        for listener in self._listeners:
            if not listener.may_begin(committed_at):
                return False
        for listener in self._listeners:
            listener.on_begin(batch)
        return True
