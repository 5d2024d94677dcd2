"""Tracks the pending updates of one replica, and decides which of them run, wait or finish. No I/O.

After an update's function has run, one of four things happens:

    it changed nothing     The update finishes if its reads are still valid at some moment after it was called.
    its commit succeeds    The update finishes as soon as the replica shows that commit.
    it has a conflict      The function runs again, with a random pause after every second conflict.
    its commit is refused  The update fails if it was alone. Otherwise, each suspect retries in a commit of its own.
"""

from collections.abc import Callable, Iterable
from copy import copy
from math import inf
from random import Random
from typing import Final

from coord_client._grants.context import build_write_refusal, find_ended_grant
from coord_client._session.lifetime import SessionLifetime
from coord_client.recipes.replicated._batch import Update, UpdateBatch
from coord_client.recipes.replicated._draft import Attempt, RecordView
from coord_client.recipes.replicated._moment import Moment
from coord_protocol.errors import CoordError, SessionExpired

MAX_BATCH_SECONDS: Final = 0.1
"""Time after which a batch stops running further functions, so that other tasks can use the event loop."""

MAX_PAUSE_FACTOR: Final = 2
"""Longest pause after a conflict, as a multiple of the duration of one commit.

A longer pause mainly delays the updates that have had conflicts. In a benchmark with three writers of one key, a limit
of 16 made their waits four times as long.
"""


class UpdateBacklog:
    """The updates whose callers are waiting, in the order of their calls. `clock` returns the time in seconds."""

    def __init__(self, clock: Callable[[], float], rng: Random, lifetime: SessionLifetime) -> None:
        self._clock = clock
        self._rng = rng
        self._lifetime = lifetime
        self.updates: dict[Update, None] = {}
        self._batch_began_at = 0.0

    def fill(self, batch: UpdateBatch) -> float:
        """Add the next updates to a batch. Return the time at which the first paused update may run, or infinity."""
        now = self._clock()
        self._batch_began_at = now
        next_due_at = inf
        for update in list(self.updates):
            has_updates = bool(batch.writers or batch.readers)
            if has_updates and self._clock() > now + MAX_BATCH_SECONDS:
                break
            if batch.is_full or (update.is_suspect and batch.writers):
                break

            if now < update.paused_until:
                next_due_at = min(next_due_at, update.paused_until)
            else:
                self._add_to_batch(update, batch)
        return next_due_at

    def _add_to_batch(self, update: Update, batch: UpdateBatch) -> None:
        """Add an update as a reader or a writer. A writer fails instead if its caller has lost a grant or a session."""
        attempt = update.attempt_in(batch.view)
        if not update.needs_commit(attempt):
            batch.readers.append(update)
        elif lost_grant := find_ended_grant(update.blocks):
            self.fail([update], build_write_refusal(lost_grant))
        elif self._lifetime.has_expired(update.relied_on):
            self.fail([update], SessionExpired())
        else:
            batch.add_writer(update, attempt)

    def on_committed(self, batch: UpdateBatch) -> None:
        """Finish the writers of a batch, once the replica shows their commit."""
        for update in batch.writers:
            self._finish(update)

    def on_conflict(self, batch: UpdateBatch, moment: Moment) -> None:
        """Handle a commit that failed because of another client's change, which `moment` includes."""
        now = self._clock()
        commit_duration = now - self._batch_began_at
        # All updates get the same pause, so that they share their next commit too.
        paused_until = now + self._rng.uniform(0, MAX_PAUSE_FACTOR) * commit_duration

        view = RecordView(moment)
        for update in batch.writers:
            if update.attempt is not None and not update.attempt.is_valid_in(view):
                update.conflicts += 1
                # The reply to a conflict brings the newest records, so an immediate retry has the best chance.
                if update.conflicts % 2 == 0:
                    update.paused_until = paused_until

    def on_refusal(self, batch: UpdateBatch, suspects: list[Update], error: Exception) -> None:
        """Handle a commit that failed because of an operation that belongs to one of `suspects`.

        An update that was alone in the commit fails. Otherwise each suspect is retried in a commit of its own.
        """
        if len(batch.writers) == 1:
            self.fail(suspects, error)
        for update in suspects:
            update.is_suspect = True

    def finish_readers(self, batch: UpdateBatch, moment: Moment) -> None:
        """Finish the readers of a batch. `moment` includes all writes that were committed before the batch."""
        view = RecordView(moment)
        for update in batch.readers:
            if update not in self.updates:
                continue  # its caller has stopped waiting
            attempt = update.attempt_in(view)
            # If the function has run again and now writes, the update stays in the backlog for the next batch.
            if not update.needs_commit(attempt):
                self._finish(update)

    def fail(self, updates: Iterable[Update], error: Exception) -> None:
        """Finish updates with an error. The error is definite unless the update's commit may have been applied."""
        for update in list(updates):
            own_error = copy(error)  # each caller adds its own traceback
            if isinstance(own_error, CoordError):
                own_error.definite = not update.is_sent
            update.attempt = Attempt(error=own_error)
            self._finish(update)

    def _finish(self, update: Update) -> None:
        self.updates.pop(update, None)
        update.done.set()
