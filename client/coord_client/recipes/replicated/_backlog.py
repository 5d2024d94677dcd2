"""The updates of one replica that have no outcome yet, and the decisions about them. No I/O.

After its function has run, an update continues in one of these cases:

    it changes nothing     It has its outcome if its reads still hold at a moment after its call.
    its commit succeeds    It has its outcome when the replica shows that commit.
    it has a conflict      It runs again. It pauses for a random time after conflicts 2, 4, 6, ….
    its commit is refused  It fails if it was alone. Otherwise it gets its own commit, if it may be the cause.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from copy import copy
from math import inf
from random import Random
from typing import Final

from coord_client._grants.blocks import ended_among, refusal_by
from coord_client.recipes.replicated._batch import Batch, Update
from coord_client.recipes.replicated._draft import Attempt, View
from coord_client.recipes.replicated._moment import Moment
from coord_protocol.errors import CoordError

MAX_BATCH: Final = 0.1
"""Seconds after which a batch runs no further function, so that other tasks get the event loop."""

MAX_PAUSE: Final = 2
"""Longest pause after a conflict, as a multiple of the time of one commit.

A longer pause mainly delays the updates that have had conflicts. In a benchmark with three writers of one key, a limit
of 16 made their waits four times as long.
"""


class Backlog:
    """The updates whose callers wait, in the order of their calls. `clock` returns the time in seconds."""

    def __init__(self, clock: Callable[[], float], rng: Random) -> None:
        self._clock = clock
        self._rng = rng
        self.updates: dict[Update, None] = {}
        self._batch_began_at = 0.0

    def fill(self, batch: Batch) -> float:
        """Add the next updates to a batch. Return the earliest time at which there is further work."""
        now = self._batch_began_at = self._clock()
        next_at = inf
        for update in list(self.updates):
            is_long = (batch.writers or batch.readers) and self._clock() > now + MAX_BATCH
            if is_long or batch.is_full or (update.is_suspect and batch.writers):
                break
            next_at = min(next_at, self._offer(update, batch, now))
        return next_at

    def _offer(self, update: Update, batch: Batch, now: float) -> float:
        """Add an update to a batch, unless it must wait. Return the end of that wait, or infinity."""
        if now < update.paused_until:
            return update.paused_until
        attempt = update.attempt_in(batch.view)
        if not update.needs_commit(attempt):
            batch.readers.append(update)
        elif lost := ended_among(update.blocks):
            self.fail([update], refusal_by(lost))
        else:
            batch.add_writer(update, attempt)
        return inf

    def on_committed(self, batch: Batch) -> None:
        """Finish the writers of a batch, whose commit the replica shows."""
        for update in batch.writers:
            self._finish(update)

    def on_conflict(self, batch: Batch, moment: Moment) -> None:
        """Handle a commit that has failed, because of a change that `moment` shows."""
        now, view = self._clock(), View(moment)
        # All updates get the same pause, so that they share their next commit too.
        paused_until = now + self._rng.uniform(0, MAX_PAUSE) * (now - self._batch_began_at)
        for update in batch.writers:
            if update.attempt is not None and not update.attempt.holds_in(view):
                update.conflicts += 1
                # The reply to a conflict has the newest records, so the attempt directly after it has the best chance.
                if update.conflicts % 2 == 0:
                    update.paused_until = paused_until

    def on_refusal(self, batch: Batch, suspects: list[Update], error: Exception) -> None:
        """Handle a commit that has failed, because of an operation of `suspects`."""
        if len(batch.writers) == 1:
            self.fail(suspects, error)
        for update in suspects:
            update.is_suspect = True

    def finish_readers(self, batch: Batch, moment: Moment) -> None:
        """Finish the readers of a batch. `moment` has all writes that were committed before the batch."""
        view = View(moment)
        for update in batch.readers:
            if update in self.updates and not update.needs_commit(update.attempt_in(view)):
                self._finish(update)

    def fail(self, updates: Iterable[Update], error: Exception) -> None:
        """Finish updates with an error. It is definite for the updates that are in no unanswered or applied commit."""
        for update in list(updates):
            own = copy(error)  # each caller adds its traceback
            if isinstance(own, CoordError):
                own.definite = not update.is_sent
            update.attempt = Attempt(error=own)
            self._finish(update)

    def _finish(self, update: Update) -> None:
        self.updates.pop(update, None)
        update.done.set()
