"""Apply committed entry batches in order, within a time budget per turn, so that heartbeats can be sent between
turns."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence

from coord.frontend.budget import Budget
from coord.raft.types import EntryBatch
from coord.replica.inputs import Input
from coord.tree.machine import Machine, OnOutcome, Origin


class Applier:
    def __init__(
        self,
        machine: Machine,
        budget: Budget,
        origin: Origin,
        on_outcome: OnOutcome,
        on_pause: Callable[[], None],
        on_applied: Callable[[EntryBatch], bool],
    ) -> None:
        """`on_outcome` is called after each command of `origin`, `on_pause` at each pause within a batch, `on_applied`
        after each batch; it returns whether to stop there."""
        self._machine = machine
        self._budget = budget
        self._origin = origin
        self._on_outcome = on_outcome
        self._on_pause = on_pause
        self._on_applied = on_applied
        self.try_begin: Callable[[EntryBatch], bool] | None = None
        """Called before the first step of each batch. If it returns False, the batches wait without `has_more` until
        the next call of `queue` or `apply`."""
        self._batches: deque[EntryBatch] = deque()
        """Batches that are not completely applied."""
        self._steps: Iterator[None] | None = None
        """Remaining steps of the first batch."""

        # Plain attributes: each turn asks several times.
        self.has_more = False
        """Whether batches are left for the next turn."""

        self.is_interrupted = False
        """Whether a batch is partly applied. The state may then show half of a command, so nothing may read it."""

        self.postponed: list[Input] = []
        """Inputs that may read the state and arrived while a batch was partly applied."""

    def clear(self) -> None:
        """Drop all batches. Called when the machine continues from another state."""
        self._batches.clear()
        self._steps = None
        self.has_more = self.is_interrupted = False

    def queue(self, batches: Sequence[EntryBatch]) -> None:
        """Keep batches for a later call of `apply`. Used while the state must not change."""
        assert not self.is_interrupted, "the state is copied between two batches"
        self._batches += batches
        self.has_more = bool(self._batches)

    def apply(self, batches: Sequence[EntryBatch]) -> None:
        """Apply these batches after all earlier ones, until the budget is spent."""
        assert not self.is_interrupted or self._steps is not None, "the rest of a batch is not lost"
        waiting, budget = self._batches, self._budget
        waiting += batches
        budget.begin()
        while waiting:
            if self.try_begin is not None and self._steps is None and not self.try_begin(waiting[0]):
                self.has_more = False
                return
            steps = self._steps or self._machine.steps(waiting[0], self._origin, self._on_outcome)
            for _ in steps:
                self._on_pause()
                if budget.is_overspent:  # no request can be served until the batch is applied
                    self._steps = steps
                    self.has_more = self.is_interrupted = True
                    return
            self._steps = None
            self.is_interrupted = False
            if self._on_applied(waiting.popleft()) or (waiting and budget.is_spent):
                break
        self.has_more = bool(waiting)
