"""Bugs of the replicated log."""

from typing import Any

import pytest

from coord.core.state import restore
from coord_client.recipes.log import _appender
from coord_client.recipes.log._appender import Appender
from coord_client.recipes.log._log import Log
from coord_client.recipes.log._reader import LogEntry, LogReader
from coord_protocol.errors import ConnectionLost, LogTruncated, SessionExpired
from coord_protocol.requests import ANY_VERSION
from tests.sim import scenarios
from tests.sim.bugs.registry import bug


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
            self._position = error.first
            return await skipping(self)

    patch.setattr(LogReader, "__anext__", skipping)


@bug(scenarios.RESTORED_LOGS, "a log has no gaps", is_slow=True)
def restore_skips_sequence_numbers_of_a_log(patch: pytest.MonkeyPatch) -> None:
    """In a restored cluster, no reader gets beyond the saved entries."""

    async def accept(*_: object) -> None:
        """Switch off the recipe's own check, so that the simulator's check must find the bug."""

    patch.setattr(restore, "GAPLESS", ".unused")
    patch.setattr(Appender, "_require_whole", accept)
