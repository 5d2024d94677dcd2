"""Bugs of snapshots: their contents, when they become valid, and how a member continues from one."""

from typing import Any
from weakref import WeakKeyDictionary

import pytest
from msgspec.structs import replace

from coord.core.frontend.frontend import Frontend
from coord.core.frontend.turn.command_queue import CommandQueue
from coord.core.raft import Raft
from coord.core.raft.leader import Leader
from coord.core.replica.disk_requests import CutLog
from coord.core.replica.snapshots.installer import SnapshotInstaller
from coord.core.replica.snapshots.writer import SnapshotWriter
from coord.core.state.machine import Machine
from coord.core.state.snapshots import FrozenState
from coord.server.storage import snapshot_files
from coord.server.storage.store import Store
from coord.testing.sim.servers.disk import VirtualFiles
from tests.sim import scenarios
from tests.sim.bugs.registry import Stop, bug

# -- contents


def forget_when_adopting(patch: pytest.MonkeyPatch, forget: Any) -> None:
    adopt = Machine.adopt

    def adopt_and_forget(self: Machine, state: Any) -> None:
        adopt(self, state)
        forget(self)

    patch.setattr(Machine, "adopt", adopt_and_forget)


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "equal state at equal index")
def snapshot_has_no_leases(patch: pytest.MonkeyPatch) -> None:
    """As in ZOOKEEPER-1208: ephemeral znodes exist without their session."""
    forget_when_adopting(patch, lambda machine: machine.leases.table.clear())


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "equal state at equal index")
def snapshot_does_not_know_what_was_applied_before(patch: pytest.MonkeyPatch) -> None:
    """A command that is sent again is then applied again."""
    forget_when_adopting(patch, lambda machine: machine.origins.clear())


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "equal state at equal index")
def snapshot_has_no_clock(patch: pytest.MonkeyPatch) -> None:
    """The lease clock starts again at 0, so members end leases at different entries."""
    forget_when_adopting(patch, lambda machine: setattr(machine, "clock_ms", 0))


# -- validity


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, Stop("AssertionError", "every kept snapshot contains the entries that are cut"))
def log_is_cut_before_the_snapshot_is_durable(patch: pytest.MonkeyPatch) -> None:
    """As in ZOOKEEPER-2325: data is missing after a crash."""
    write_next_piece = SnapshotWriter._write_next_piece

    def write_and_cut(self: SnapshotWriter, frozen: Any) -> None:
        write_next_piece(self, frozen)
        if self._is_ending:
            self._work.append(CutLog(self._current.log_id.index))

    patch.setattr(SnapshotWriter, "_write_next_piece", write_and_cut)


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "a snapshot is replaced only by a newer one", "recovery loses nothing durable")
def name_of_a_snapshot_is_not_synced(patch: pytest.MonkeyPatch) -> None:
    """The snapshot can disappear in a power failure after the log was compacted."""
    sync_directory = VirtualFiles.sync_directory

    def sync_only_the_log(self: VirtualFiles) -> None:
        if not self.directory.endswith("snapshots"):
            sync_directory(self)

    patch.setattr(VirtualFiles, "sync_directory", sync_only_the_log)


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "a snapshot is replaced only by a newer one", "recovery loses nothing durable")
def bytes_of_a_snapshot_are_not_synced(patch: pytest.MonkeyPatch) -> None:
    """The snapshot is damaged after a power failure, and the log before it is deleted."""
    sync = VirtualFiles.sync

    def sync_only_the_log(self: VirtualFiles, name: str) -> None:
        if not self.directory.endswith("snapshots"):
            sync(self, name)

    patch.setattr(VirtualFiles, "sync", sync_only_the_log)


# -- recovery and installation


@bug(scenarios.LAGGING, Stop("AssertionError", "does not follow index"), is_slow=True)
def restart_of_the_log_is_not_written(patch: pytest.MonkeyPatch) -> None:
    """After an installed snapshot, the log on the disk has a gap."""
    write = Store.write

    def write_without(self: Store, persists: Any) -> None:
        write(self, [replace(persist, restart_at=None) for persist in persists])

    patch.setattr(Store, "write", write_without)


@bug(scenarios.LAGGING, "every command is applied", "every wait ends", is_slow=True)
def member_that_is_behind_is_offered_nothing(patch: pytest.MonkeyPatch) -> None:
    """A member whose missing entries are deleted never catches up."""
    patch.setattr(SnapshotInstaller, "tick", lambda self, now: None)


@bug(scenarios.LAGGING, Stop("AssertionError", "the log contains all entries that were not applied"), is_slow=True)
def installation_does_not_pass_over_what_it_covers(patch: pytest.MonkeyPatch) -> None:
    """Entries that the snapshot contains are applied again."""
    install = Raft.install

    def install_and_repeat(self: Raft, place: Any, membership: Any) -> bool:
        taken = self._commit_taken
        is_installed = install(self, place, membership)
        self._commit_taken = taken
        return is_installed

    patch.setattr(Raft, "install", install_and_repeat)


@bug(scenarios.LAGGING_WITH_CLIENTS, "every command is applied", "every wait ends", is_slow=True)
def commands_that_a_snapshot_covers_still_wait(patch: pytest.MonkeyPatch) -> None:
    """The results of later commands are then assigned to them."""
    patch.setattr(CommandQueue, "skip", lambda self, last_seq: None)


@bug(
    scenarios.LAGGING_WITH_CLIENTS,
    "a persistent watch fires once per change",
    "event before the reply that reveals it",
    is_slow=True,
)
def clients_stay_through_an_installation(patch: pytest.MonkeyPatch) -> None:
    """Their watches then miss the events in between."""
    patch.setattr(Frontend, "on_installed", lambda self: self._router.update())


@bug(scenarios.LAGGING_WITH_CLIENTS, Stop("AssertionError", "no entry"), is_slow=True)
def leader_forgets_what_a_slow_member_needs(patch: pytest.MonkeyPatch) -> None:
    """The leader compacts its log, and does not notice that a follower still needs the removed entries."""
    patch.setattr(Leader, "on_compacted", lambda self, raft: None)


# -- compaction


@bug(scenarios.LONG_LOG, "obsolete data is deleted", is_slow=True)
def log_in_memory_is_never_cut(patch: pytest.MonkeyPatch) -> None:
    """The memory of a member grows with every write."""
    patch.setattr(Raft, "compact", lambda self, index: None)


@bug(scenarios.LONG_LOG, "obsolete data is deleted", is_slow=True)
def log_on_disk_is_never_cut(patch: pytest.MonkeyPatch) -> None:
    """The disk fills up."""
    patch.setattr(Store, "cut_log", lambda self, before: None)


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS.but(snapshot_piece_znodes=1), Stop("DamagedState", "children"))
def snapshot_contains_later_changes(patch: pytest.MonkeyPatch) -> None:
    """The state is copied while the log is being applied, so the changes in between are applied again."""
    next_piece = FrozenState.next_piece
    sources = WeakKeyDictionary[FrozenState, Machine]()
    start = FrozenState.__init__

    def remember(self: FrozenState, machine: Machine) -> None:
        start(self, machine)
        sources[self] = machine

    def refresh(self: FrozenState, max_znodes: int, max_bytes: int) -> bytes | None:
        znodes = sources[self].znodes
        self._znodes = [znodes.get(path, old) for path, old in zip(self._paths, self._znodes, strict=True)]
        return next_piece(self, max_znodes, max_bytes)

    patch.setattr(FrozenState, "__init__", remember)
    patch.setattr(FrozenState, "next_piece", refresh)


@bug(scenarios.DAMAGED_SNAPSHOTS, "equal state at equal index", Stop("DamagedState", "is malformed"))
def damaged_snapshot_is_loaded(patch: pytest.MonkeyPatch) -> None:
    """As in ZOOKEEPER-1644: recovery does not check the newest snapshot, and the member cannot start."""
    intact_head = snapshot_files.intact_head
    patch.setattr(
        snapshot_files, "intact_head", lambda files, name, *, reads_all=True: intact_head(files, name, reads_all=False)
    )


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "equal state at equal index")
def snapshot_has_no_deadlines(patch: pytest.MonkeyPatch) -> None:
    """Sessions expire as soon as a member that started from a snapshot has applied the next entry."""

    def forget(machine: Machine) -> None:
        for lease in machine.leases.table.values():
            lease.deadline_ms = 0

    forget_when_adopting(patch, forget)


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "equal state at equal index")
def snapshot_has_no_sequence_numbers(patch: pytest.MonkeyPatch) -> None:
    """Members give different names to the next sequential znode."""

    def forget(machine: Machine) -> None:
        for path, znode in machine.znodes.items():
            machine.znodes[path] = replace(znode, creates=znode.child_count)

    forget_when_adopting(patch, forget)
