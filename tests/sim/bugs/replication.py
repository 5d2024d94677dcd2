"""Bugs of the replicated log and of the replicated state machine."""

from collections.abc import Iterable
from typing import Any

import pytest

from coord.core.state import restore
from coord_client.recipes.log import _appender
from coord_client.recipes.log._appender import Appender
from coord_client.recipes.log._log import Log
from coord_client.recipes.log._reader import LogEntry, LogReader
from coord_client.recipes.replicated import _snapshots, _votes
from coord_client.recipes.replicated._batches import Batch
from coord_client.recipes.replicated._formats import Digest
from coord_client.recipes.replicated._machine import Machine, Snapshot
from coord_client.recipes.replicated._snapshots import Snapshots
from coord_client.recipes.replicated._stream import CommandStream
from coord_client.recipes.replicated._tasks import Tasks
from coord_protocol.errors import ConnectionLost, LogTruncated, SessionExpired
from coord_protocol.requests import ANY_VERSION
from tests.sim import scenarios
from tests.sim.bugs.registry import Stop, bug

# -- the log


@bug(scenarios.LOG, "a log has each append once", is_slow=True)
def append_with_an_unknown_outcome_is_repeated(patch: pytest.MonkeyPatch) -> None:
    """An entry whose session has expired before the reply is appended twice."""
    commit = Appender._commit

    async def as_if_unsent(self: Appender, *arguments: Any) -> int:
        try:
            return await commit(self, *arguments)
        except (ConnectionLost, SessionExpired) as error:
            error.definite = True
            raise

    patch.setattr(Appender, "_commit", as_if_unsent)


@bug(scenarios.LOG, "an append continues until its outcome is known or lost", is_slow=True)
def writer_gives_up_before_it_has_sent_its_entry(patch: pytest.MonkeyPatch) -> None:
    """An append fails although its entry was never sent, and could be sent in the next session."""
    patch.setattr(_appender, "TEMPORARY", ())


@bug(scenarios.LOG, "an append returns the position of its entry", is_slow=True)
def void_entry_gets_a_position(patch: pytest.MonkeyPatch) -> None:
    """An entry behind the end of a full segment is acknowledged, and no reader gets it."""
    entries = scenarios.LOG.profile.limits["recipes.log._layout.SEGMENT_ENTRIES"]
    patch.setattr(
        "coord_client.recipes.log._appender.position_of", lambda segment, sequence: segment * entries + sequence + 1
    )


@bug(scenarios.LOG, "an append keeps its condition", is_slow=True)
def last_position_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """A conditional append succeeds although another client has appended meanwhile."""
    commit = Appender._commit
    patch.setattr(
        Appender, "_commit", lambda self, segment, data, _, fence: commit(self, segment, data, ANY_VERSION, fence)
    )


@bug(scenarios.LOG, "only the holder appends with a fence", is_slow=True)
def fence_is_left_out(patch: pytest.MonkeyPatch) -> None:
    """A former leader of the application still writes."""
    append = Appender.append
    patch.setattr(Appender, "append", lambda self, data, after, fence: append(self, data, after, None))


@bug(scenarios.LOG, "the end of a log includes each acknowledged entry", is_slow=True)
def end_of_the_log_is_cached(patch: pytest.MonkeyPatch) -> None:
    """`last` ignores the appends of other clients."""

    async def last(self: Log) -> int:
        return self._appender._known_last or 0

    patch.setattr(Log, "last", last)


@bug(scenarios.LOG, "a reader gets each entry in order", is_slow=True)
def reader_skips_truncated_entries(patch: pytest.MonkeyPatch) -> None:
    """A reader behind the start of the log continues with the oldest entry, without an error."""
    step = LogReader.__anext__

    async def skipping(self: LogReader) -> LogEntry:
        try:
            return await step(self)
        except LogTruncated as error:
            self.skip_to(error.first)
            return await skipping(self)

    patch.setattr(LogReader, "__anext__", skipping)


@bug(scenarios.RESTORED_LOGS, "a log has no gaps", is_slow=True)
def restore_skips_sequence_numbers_of_a_log(patch: pytest.MonkeyPatch) -> None:
    """In a restored cluster, no reader gets beyond the saved entries."""

    async def accept(*_: object) -> None:
        """Switch off the recipe's own check, so that the simulator's check must find the bug."""

    patch.setattr(restore, "GAPLESS", ".unused")
    patch.setattr(Appender, "_require_whole", accept)


# -- the state machine


def _ignore_digests(patch: pytest.MonkeyPatch) -> None:
    """Switch off the recipe's own comparison, so that the simulator's check must find the bug."""
    patch.setattr(Digest, "difference", lambda *_: None)


@bug(scenarios.REPLICAS_LOSE_REPLIES, "each command is applied once", is_slow=True)
def batch_is_appended_again_after_a_lost_reply(patch: pytest.MonkeyPatch) -> None:
    """The commands of a batch whose outcome is unknown are applied twice, on all replicas."""
    append_with_an_unknown_outcome_is_repeated(patch)


@bug(scenarios.REPLICAS, "a replica equals the sequential execution", is_slow=True)
def replica_skips_the_entry_after_a_snapshot(patch: pytest.MonkeyPatch) -> None:
    """A snapshot is loaded with a position that is too high."""
    load = Snapshots.load

    async def load_with_next_position(self: Snapshots, **bound: float) -> Snapshot | None:
        snapshot = await load(self, **bound)
        return snapshot if bound or snapshot is None else snapshot._replace(position=snapshot.position + 1)

    patch.setattr(Snapshots, "load", load_with_next_position)
    _ignore_digests(patch)


@bug(scenarios.REPLICAS, "a replica equals the sequential execution", is_slow=True)
def commands_of_other_replicas_are_reordered(patch: pytest.MonkeyPatch) -> None:
    """The replicas apply the commands of a batch in different orders."""
    apply = Machine.apply

    def apply_reversed(self: Machine, batch: Batch) -> list[Any]:
        return apply(self, batch._replace(commands=batch.commands[::-1]))

    patch.setattr(Machine, "apply", apply_reversed)
    _ignore_digests(patch)


@bug(scenarios.REPLICAS, "a command has the result of the sequential execution", is_slow=True)
def results_of_a_batch_are_mixed_up(patch: pytest.MonkeyPatch) -> None:
    """A task gets the result of another task's command."""
    apply = Machine.apply_decoded

    def reversed_outcomes(self: Machine, commands: Iterable[Any]) -> list[Any]:
        return apply(self, commands)[::-1]

    patch.setattr(Machine, "apply_decoded", reversed_outcomes)


@bug(scenarios.REPLICAS_EXPIRE, "the end of a log includes each acknowledged entry", is_slow=True)
def sync_does_not_wait_for_the_entries(patch: pytest.MonkeyPatch) -> None:
    """After `sync`, the state lacks acknowledged commands."""

    async def catch_up(self: Any) -> None:
        self.raise_if_stopped()

    patch.setattr(Tasks, "catch_up", catch_up)


@bug(scenarios.SLOW_SNAPSHOTS, Stop("LogTruncated", "was deleted"), is_slow=True)
def log_is_truncated_before_the_snapshot_is_stored(patch: pytest.MonkeyPatch) -> None:
    """A crash in the middle of a snapshot loses commands."""
    upload = Snapshots._upload

    async def truncate_first(self: Snapshots, snapshot: Snapshot) -> object:
        await self._log.truncate(snapshot.position + 1)
        return await upload(self, snapshot)

    patch.setattr(Snapshots, "_upload", truncate_first)


@bug(scenarios.REPLICAS, "a replica equals the sequential execution", is_slow=True)
def snapshot_is_saved_without_a_check(patch: pytest.MonkeyPatch) -> None:
    """A state that was changed outside of `apply` reaches the processes that start later."""
    _ignore_digests(patch)


@bug(scenarios.REPLICAS, Stop("StateDiverged", "have agreed on"), is_slow=True)
def reader_wins_the_vote(patch: pytest.MonkeyPatch) -> None:
    """One process of a wrong release, which only reads, stops the healthy replicas."""
    patch.setattr(_votes, "winner", lambda cast, _: min(cast, key=lambda vote: vote.first_write))


@bug(scenarios.REPLICAS, "a consumer misses no command", is_slow=True)
def truncation_ignores_the_consumers(patch: pytest.MonkeyPatch) -> None:
    """A snapshot deletes commands that a consumer has not handled."""

    async def no_cursors(*_: object) -> dict[str, Any]:
        return {}

    patch.setattr(_snapshots, "read_cursors", no_cursors)


@bug(scenarios.REPLICAS, "a consumer misses no command", is_slow=True)
def cursor_is_stored_before_the_command_is_handled(patch: pytest.MonkeyPatch) -> None:
    """A consumer that crashes loses its current command."""
    step = CommandStream.__anext__

    async def store_at_once(self: CommandStream[Any, Any]) -> object:
        applied = await step(self)
        await self._store_cursor()
        return applied

    patch.setattr(CommandStream, "__anext__", store_at_once)


@bug(scenarios.REPLICAS, "a consumer repeats at most one command", is_slow=True)
def cursor_is_not_stored(patch: pytest.MonkeyPatch) -> None:
    """Each new leader of the application repeats all side effects."""

    async def store_nothing(_: object) -> None:
        return None

    patch.setattr(CommandStream, "_store_cursor", store_nothing)
