"""Bugs of storage: missing writes, missing syncs, and wrong recovery."""

from typing import Any

import pytest
from msgspec.structs import replace

from coord.core.raft.types import Index
from coord.server.storage.errors import DiskFailed
from coord.server.storage.recovery import truncate_torn_batch
from coord.server.storage.store import Store
from coord.server.storage.wal import Wal
from coord.testing.sim.profile import Hardware
from coord.testing.sim.servers.disk import VirtualFiles
from tests.sim import scenarios
from tests.sim.bugs.registry import Stop, bug


@bug(scenarios.RESTARTS, "recovered data is durable")
def sync_of_a_file_does_nothing(patch: pytest.MonkeyPatch) -> None:
    """Acknowledged writes are lost in a power failure."""
    patch.setattr(VirtualFiles, "sync", lambda self, name: None)


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "recovery loses nothing durable", "a snapshot is replaced only by a newer one")
def sync_of_the_directory_does_nothing(patch: pytest.MonkeyPatch) -> None:
    """New files disappear in a power failure."""
    patch.setattr(VirtualFiles, "sync_directory", lambda self: None)


@bug(scenarios.FAILED_SYNCS, "recovery loses nothing durable")
def failed_sync_is_ignored(patch: pytest.MonkeyPatch) -> None:
    """The server continues after a sync error, although the data may not be on the disk."""
    write = Store.write

    def write_anyway(self: Store, persists: Any) -> None:
        try:
            write(self, persists)
        except DiskFailed:
            self._failure = None
            self._is_consistent = True

    patch.setattr(Store, "write", write_anyway)


@bug(scenarios.FAILED_SYNCS, "recovered data is durable")
def recovery_trusts_the_page_cache(patch: pytest.MonkeyPatch) -> None:
    """As with Linux and "fsyncgate": data that can be read may not be on the disk."""

    def start(self: Wal) -> None:
        if self._torn is not None:
            truncate_torn_batch(self._files, self._torn)
        self.mark()

    patch.setattr(Wal, "start", start)


@bug(scenarios.LEADER_CUTS, Stop("AssertionError", "does not follow index"))
def truncation_is_not_written(patch: pytest.MonkeyPatch) -> None:
    """After a restart, the member has entries again that the leader had replaced."""
    write = Store.write

    def write_without(self: Store, persists: Any) -> None:
        write(self, [replace(persist, truncate_from=None) for persist in persists])

    patch.setattr(Store, "write", write_without)


@bug(scenarios.RESTARTS, "term and vote survive")
def vote_is_not_written(patch: pytest.MonkeyPatch) -> None:
    """A restarted member can then vote twice in a term."""
    write = Store.write

    def write_without(self: Store, persists: Any) -> None:
        write(
            self,
            [
                replace(persist, hard_state=persist.hard_state and replace(persist.hard_state, voted_for=None))
                for persist in persists
            ],
        )

    patch.setattr(Store, "write", write_without)


@bug(scenarios.RESTARTS, "each start has a higher incarnation")
def boots_are_not_counted(patch: pytest.MonkeyPatch) -> None:
    """Commands of the restarted member then look like repetitions of its earlier ones."""
    patch.setattr(Store, "incarnation", property(lambda self: 1))


@bug(scenarios.RESTARTS, "term and vote survive")
def term_is_not_written(patch: pytest.MonkeyPatch) -> None:
    """A restarted member continues in an earlier term, in which it has already voted."""
    write = Store.write

    def write_without(self: Store, persists: Any) -> None:
        write(self, [replace(persist, hard_state=None) for persist in persists])

    patch.setattr(Store, "write", write_without)


_SEGMENTS_FILL_DURING_SNAPSHOTS = scenarios.RESTARTS_FROM_SNAPSHOTS.but(
    snapshot_log_bytes=300, think=0.01, hardware=Hardware(disk=0.02, segment_bytes=512)
)


@bug(_SEGMENTS_FILL_DURING_SNAPSHOTS, Stop("MissingFiles", "lacks the entries up to index"))
def log_is_cut_up_to_the_newest_entry(patch: pytest.MonkeyPatch) -> None:
    """Entries after the oldest kept snapshot are deleted with those before it."""
    cut = Wal.release
    patch.setattr(Wal, "release", lambda self, before: cut(self, Index(1 << 60)))
