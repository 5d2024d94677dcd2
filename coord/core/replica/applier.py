"""Applies committed entry batches in order, within a time budget for each turn, so that heartbeats can be sent between
two turns."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from typing import Annotated, Final

from coord.core.frontend.turn.budget import Budget
from coord.core.limits import Limit
from coord.core.raft.types import EntryBatch
from coord.core.replica.integrity.state_comparison import StateComparison
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine, OnOutcome

MAX_ENDED: Final[Annotated[int, Limit(smallest=1)]] = 500
"""Number of ended sessions and leases that may accumulate within a batch. Handling them takes less than 1 ms."""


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
        state_comparison: StateComparison,
    ) -> None:
        """`on_outcome` is called after each command of `origin`. `on_many_ended` is called within a batch that has
        ended more than `MAX_ENDED` sessions and leases, and must clear `Machine.ended`. `on_applied` is called after
        each batch."""
        self._machine = machine
        self._budget = budget
        self._origin = origin
        self._on_outcome = on_outcome
        self._on_many_ended = on_many_ended
        self._on_applied = on_applied
        self._state_comparison = state_comparison
        self.committed: deque[EntryBatch] = deque()
        self._steps: Iterator[None] | None = None
        """Remaining steps of the first batch."""
        self.has_more = False
        """Whether the next turn can apply more. False while the state is copied for a comparison."""
        self.is_interrupted = False
        """Whether a batch is partly applied. The state may then show half of a command, so nothing may read it."""
        self._previewed = 0
        """Index of the last entry that `preview` has returned, so that it returns no entry twice."""

    def add(self, batches: Sequence[EntryBatch]) -> None:
        """Add batches behind all earlier batches."""
        self.committed += batches
        self.has_more = True

    def preview(self) -> list[EntryBatch]:
        """Return the batches that are not completely applied, in their order. Each batch is returned only once."""
        newest_first = takewhile(lambda batch: batch.first > self._previewed, reversed(self.committed))
        batches = [*newest_first][::-1]
        if batches:
            self._previewed = batches[-1].last
        return batches

    def clear(self) -> None:
        """Drop all batches, because the machine continues from another state."""
        self.committed.clear()
        self._steps = None
        self.has_more = self.is_interrupted = False

    def apply(self) -> None:
        """Apply batches until none is left, the budget is spent, or the state is copied for a comparison."""
        assert not self.is_interrupted or self._steps is not None, "an interrupted batch keeps its remaining steps"
        committed = self.committed
        budget = self._budget
        budget.begin()

        while committed:
            batch = committed[0]
            if self._state_comparison.is_freezing:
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

            # The batch is completely applied.
            self._steps = None
            have_requests_waited = self.is_interrupted
            self.is_interrupted = False
            committed.popleft()
            self._state_comparison.on_applied(batch)
            self._on_applied(batch)

            # No request was served while the batch was interrupted, so let clients in before the next batch.
            if committed and (have_requests_waited or budget.is_spent):
                break
        self.has_more = bool(committed)
