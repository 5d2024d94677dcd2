"""Bugs of the watches that resume from a zxid, in the server and in the client."""

from bisect import bisect_left
from dataclasses import replace
from itertools import chain
from typing import Any

import pytest

from coord.admin import PastZnode
from coord.admin.history.pages import Bound
from coord.core.features.archive import archive
from coord.core.frontend.handlers import changes
from coord.core.replica.cluster_time import ClusterTime, LeaderTime
from coord.core.state.history.change_history import ChangeHistory
from coord.core.state.history.changes import HistorySegment, Position, RecordedChange
from coord.core.state.history.recorder import Recorder
from coord.core.state.znodes.transaction import Transaction
from coord.core.state.znodes.znode import Znode
from coord_client._operations.changes import HistoryCursor, TransactionReader
from coord_client._session.request import Request
from coord_client._session.watches import Watch, Watches
from coord_protocol.extensions.changes import ChangeRecord
from coord_protocol.extensions.history import HistoryPage2
from coord_protocol.records import EventType
from tests.sim import scenarios
from tests.sim.bugs.registry import bug
from tests.sim.programs.past import BY_TIME

# -- the server


@bug(scenarios.CHANGES, "a watch misses no event", is_slow=True)
def end_of_a_lease_is_not_in_the_history(patch: pytest.MonkeyPatch) -> None:
    """Watches do not report the znodes that end with a session or a lease."""
    record = ChangeHistory.record

    def record_some(self: ChangeHistory, change: RecordedChange) -> None:
        if change.type != EventType.DELETED or change.owner is None:
            record(self, change)

    patch.setattr(ChangeHistory, "record", record_some)


@bug(scenarios.CHANGES, "a change set equals its transaction", is_slow=True)
def refused_multi_is_in_the_history(patch: pytest.MonkeyPatch) -> None:
    """Watches report the operations before the operation that was refused."""
    revert = Transaction.revert
    patch.setattr(Transaction, "revert", lambda self: chain(revert(self), self.commit()))


@bug(scenarios.CHANGES, "a watch repeats no event", is_slow=True)
def history_is_read_from_the_position_itself(patch: pytest.MonkeyPatch) -> None:
    """A watch that resumes gets its last transaction again."""
    patch.setattr(HistorySegment, "index_of", lambda self, position: bisect_left(self.zxids, position.zxid))


@bug(scenarios.CHANGES_IN_SHORT_HISTORY, "a watch misses no event", is_slow=True)
def position_that_is_too_old_is_not_reported(patch: pytest.MonkeyPatch) -> None:
    """A watch behind the history continues at the present."""
    patch.setattr(changes.ChangesHandler, "_is_unchanged", lambda *_: True)


@bug(scenarios.CHANGES_DURING_RESTARTS, "a watch misses no event", is_slow=True)
def history_does_not_begin_at_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    """A server that has started from a snapshot claims to have all changes, although it has no files."""
    patch.setattr(ChangeHistory, "restart", lambda self, zxid, time_ms: None)
    patch.setattr(ChangeHistory, "use_files", lambda self, heads: None)


@bug(scenarios.CHANGES, "a watch shows only what the client may read", is_slow=True)
def history_ignores_acls(patch: pytest.MonkeyPatch) -> None:
    """Any client can read the data of a closed znode through a watch on its parent."""
    patch.setattr(changes, "permits", lambda *_: True)


@bug(scenarios.CHANGES_IN_FILES, "the past is as it was", "a watch misses no event", is_slow=True)
def file_lacks_its_last_change(patch: pytest.MonkeyPatch) -> None:
    """A segment is stored without its last change."""
    encode = archive.encode_segment

    def encode_less(segment: HistorySegment) -> Any:
        return encode(replace(segment, zxids=segment.zxids[:-1], paths=segment.paths[:-1]))

    patch.setattr(archive, "encode_segment", encode_less)


@bug(scenarios.CHANGES, "the past is as it was", is_slow=True)
def write_does_not_record_the_old_value(patch: pytest.MonkeyPatch) -> None:
    """A read of the past returns a later value."""
    written = Recorder.written

    def without_old_value(self: Recorder, path: str, zxid: int, znode: Znode, old: Znode | None, author: Any) -> Any:
        return written(self, path, zxid, znode, old and znode, author)

    patch.setattr(Recorder, "written", without_old_value)


@bug(scenarios.CHANGES_IN_SHORT_HISTORY, "the past is as it was", is_slow=True)
def gap_looks_like_no_changes(patch: pytest.MonkeyPatch) -> None:
    """A query that reaches the start of the history ends as if it were complete."""
    add_history = changes._add_history

    def without_gap(reply: HistoryPage2, *arguments: Any) -> Position | None:
        reached = add_history(reply, *arguments)
        return None if reached is None or reached.zxid <= reply.page.reaches_zxid else reached

    patch.setattr(changes, "_add_history", without_gap)


@bug(scenarios.CHANGES_WITH_WRONG_CLOCKS, "times decrease only at a jump", is_slow=True)
def leader_records_its_wall_clock(patch: pytest.MonkeyPatch) -> None:
    """A clock that is late for a moment hides all earlier changes from queries by time."""
    patch.setattr(LeaderTime, "now_ms", property(lambda self: self._clock.wall_ms))


@bug(scenarios.CHANGES_WITH_WRONG_CLOCKS, BY_TIME, is_slow=True)
def present_is_the_wall_clock_of_the_member(patch: pytest.MonkeyPatch) -> None:
    """At a member with a wrong clock, "the last ten minutes" are other minutes."""
    patch.setattr(ClusterTime, "now_ms", property(lambda self: self._clock.wall_ms))


@bug(scenarios.CHANGES_WITH_DROPPED_VALUES, "the past is as it was", is_slow=True)
def dropped_value_looks_like_null(patch: pytest.MonkeyPatch) -> None:
    """A read of the past returns null for a value that the history has dropped."""
    patch.setattr(PastZnode, "is_data_dropped", False)


# -- the client


@bug(scenarios.CHANGES_WITH_WRONG_CLOCKS, BY_TIME, is_slow=True)
def jump_of_the_time_is_no_gap(patch: pytest.MonkeyPatch) -> None:
    """A query for a time before a jump answers with the state at that jump."""
    patch.setattr(Bound, "gap", None)


@bug(scenarios.CHANGES, "a watch misses no event", is_slow=True)
def position_passes_the_announced_change(patch: pytest.MonkeyPatch) -> None:
    """The client skips the change that has woken it."""
    skip_to = HistoryCursor.skip_to
    patch.setattr(HistoryCursor, "skip_to", lambda self, zxid: skip_to(self, zxid + 1))


@bug(scenarios.CHANGES, "a watch repeats no event", is_slow=True)
def watch_resumes_at_its_first_position(patch: pytest.MonkeyPatch) -> None:
    """After a reconnect, the client asks for the changes that it has got already."""
    new_request, first = HistoryCursor.new_request, dict[HistoryCursor, tuple[int, int]]()

    def ask_again(self: HistoryCursor, watch: Watch | None = None) -> Request:
        after, connections = first.setdefault(self, (self.after, self._session.connections))
        if connections != self._session.connections:
            self.after, first[self] = after, (after, self._session.connections)
        return new_request(self, watch)

    patch.setattr(HistoryCursor, "new_request", ask_again)


@bug(scenarios.CHANGES_IN_SMALL_PAGES, "a change set equals its transaction", is_slow=True)
def transaction_is_split_between_pages(patch: pytest.MonkeyPatch) -> None:
    """The client delivers the part of a transaction that one page has."""
    take = TransactionReader.take_transaction

    def take_without_waiting(self: TransactionReader) -> list[ChangeRecord]:
        return take(self) or [self.unread.popleft() for _ in range(len(self.unread))]

    patch.setattr(TransactionReader, "take_transaction", take_without_waiting)


@bug(
    scenarios.CHANGES_DURING_EXPIRIES,
    "a watch misses no event",
    "watches reach the newest state",
    is_slow=True,
)
def watch_is_not_woken_by_a_reconnect(patch: pytest.MonkeyPatch) -> None:
    """The client waits for a server's watch that has ended with its connection."""
    on_disconnected = Watches.on_disconnected

    def forget(self: Watches, *zxids: Any) -> None:
        self._connection_watches[EventType.HISTORY_GREW].clear()
        on_disconnected(self, *zxids)

    patch.setattr(Watches, "on_disconnected", forget)
