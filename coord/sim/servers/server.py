"""Simulated machine with a disk and a clock. Its process can be started, stopped and killed, and its power can fail."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, TypeAlias

from coord.config import ReplicaConfig
from coord.raft.types import MemberId
from coord.sim.network.links import SimulatedLinks
from coord.sim.network.streams import Streams
from coord.sim.servers.disk import DiskImage, PowerLost, VirtualFiles
from coord.sim.servers.process import Process
from coord.sim.timing.clock import MachineClock, Timeline
from coord.sim.trace import Trace
from coord.storage.errors import DiskFailed
from coord.storage.store import Store
from coord.tree.feature_levels import LATEST_FEATURE_LEVEL
from tests.sim.checks.durability import Durable
from tests.sim.readers import ReaderProcess

if TYPE_CHECKING:
    from tests.sim.checks.invariants import Invariants

PREVIOUS_FEATURE_LEVEL = LATEST_FEATURE_LEVEL - 1
"""Level of the previous release."""


@dataclass(frozen=True, slots=True)
class Machinery:
    """Speed and size of the hardware. Times are in seconds."""

    turn: float = 0.0002
    """Half of the maximum time that a turn keeps the process busy."""

    disk: float = 0.001
    """Average time of a write with its sync."""

    disk_is_inline: bool = False
    """The disk answers before `submit` returns, as in production on a fast disk."""

    segment_bytes: int = 65536

    readers: int = 0
    """Number of reader processes of each server."""

    reader_delay: float = 0.0
    """Average delay between a member and its reader."""


Backup: TypeAlias = tuple[DiskImage, Durable]
"""Copy of a stopped server's disk, and the model of its content."""


@dataclass(slots=True)
class Hardware:
    """Objects that all servers of a run share."""

    timeline: Timeline
    rng: Random
    trace: Trace
    links: SimulatedLinks
    streams: Streams
    observer: "Invariants"
    machinery: Machinery


class Server:
    """Machine with a disk, and the process that runs on it, if any."""

    def __init__(
        self,
        member: MemberId,
        world: Hardware,
        clock: MachineClock,
        configure: Callable[["Server", Store], ReplicaConfig],
        initial_members: tuple[MemberId, ...],
        level: int = LATEST_FEATURE_LEVEL,
    ) -> None:
        """Create a machine. `configure` returns the configuration of a process, from its machine and its store."""
        self.member = member
        self.world = world
        self.clock = clock
        self.initial_members = initial_members
        """Members to bootstrap a cluster with; empty if the server is to join an existing cluster."""
        self.image = DiskImage(world.rng)
        self.is_lost = False
        """The disk has lost data that the server acknowledged, and that it has not restored yet."""
        self.is_off = False
        """Switched off, until the server is added again."""
        self.files: VirtualFiles | None = None
        self.process: Process | None = None
        self.level = level
        """Highest feature level that the installed release supports."""

        self.boots = 0
        self.disk_delay = world.machinery.disk
        self.disk_is_full = False
        self.doom: int | None = None
        """Number of disk calls after which the machine loses power during its next start; None if it does not."""

        self._configure = configure
        world.observer.on_disk(self)

    @property
    def readers(self) -> list[ReaderProcess]:
        """Reader processes that run or hang."""
        started = self.process.readers.started if self.process and self.process.readers else []
        return [reader for reader in started if not reader.is_over]

    def longest_lease(self) -> float:
        """Return the longest timeout of all sessions and leases that the server knows, in seconds."""
        if self.process is None:
            return 0.0
        return max((lease.ttl_ms for lease in self.process.replica.machine.leases.table.values()), default=0) / 1000

    def start(self) -> None:
        """Start the process if it is down: recover from the disk, then run the first turn."""
        if self.process is not None or self.is_off:
            return
        world = self.world
        self.files = files = VirtualFiles(self.image, f"/server-{self.member}")
        files.trouble.is_full = self.disk_is_full
        files.trouble.calls_until_power_loss, self.doom = self.doom, None
        try:
            store = Store.open(
                files,
                self.member,
                world.machinery.segment_bytes,
                lambda: world.rng.getrandbits(63),
                lambda: int(world.timeline.now * 1000) + 1,
                repairs=True,
            )
        except PowerLost:
            files.die()
            self.image.lose_power()
            world.trace.tell(world.timeline.now, f"server {self.member} lost power while it started")
            world.timeline.after(world.rng.uniform(0.1, 1.0), self.start)
            return
        except DiskFailed:
            files.die()
            world.trace.tell(world.timeline.now, f"server {self.member} found its disk full or broken")
            world.timeline.after(world.rng.uniform(0.5, 1.0), self.start)
            return
        files.separate()
        files.trouble.calls_until_power_loss = None
        self.boots += 1
        if store.torn is not None:
            world.trace.mark("torn write cut off")
        if store.damage:
            world.trace.mark("directory repaired")
        world.trace.tell(world.timeline.now, f"server {self.member} starts, incarnation {store.incarnation}")
        world.observer.on_start(self, store)
        self.process = Process(self, store, files, self._configure(self, store))

    def kill(self, loses_power: bool) -> None:
        """Kill the process at once. With `loses_power`, the disk also loses all data that was not synced."""
        process, self.process = self.process, None
        if process is not None:
            process.end()
            assert self.files is not None
            self.files.die()
        if loses_power:
            self.image.lose_power()
        self.world.trace.tell(
            self.world.timeline.now, f"server {self.member} {'loses power' if loses_power else 'is killed'}"
        )

    def upgrade(self) -> None:
        """Install this release instead of the previous one. A running process is killed, and must be started again."""
        self.level = LATEST_FEATURE_LEVEL
        if self.process is not None:
            self.kill(loses_power=False)

    def change_disk(
        self, initial_members: tuple[MemberId, ...], *, is_lost: bool, backup: "Backup | None" = None
    ) -> None:
        """Kill the process and replace its disk by an empty one, or by an earlier copy."""
        if self.process is not None:
            self.kill(loses_power=True)
        self.initial_members = initial_members
        self.is_lost = is_lost
        if backup is None:
            self.image = DiskImage(self.world.rng)
            self.world.observer.on_disk(self)
        else:
            self.image, model = backup
            self.world.observer.on_disk(self, model)

    def back_up(self) -> "Backup":
        """Kill the process, and return a copy of its disk."""
        if self.process is not None:
            self.kill(loses_power=True)
        image = self.image.copy_safe()
        image.id = self.image.id + 1
        return image, self.world.observer.model_of(self)

    def mark_unmerged(self) -> None:
        """Mark that writes of this former member may be lost. The leader waits until a member has handed them over, but
        not for one that is down or cut off."""
        replica = self.process.replica if self.process is not None else None
        if (
            replica is None
            or replica.background.deltas.unmerged
            or replica.requests.crdt.accepts_writes(has_session=True)
        ):
            self.world.trace.mark("removed with unmerged writes")

    def switch_off(self) -> None:
        self.is_off = True
        self.mark_unmerged()
        if self.process is not None:
            self.kill(loses_power=False)

    def heal(self) -> None:
        """Start or continue the process, and end all faults of the machine."""
        self.doom = None
        self.mend_disk()
        process = self.process
        if process is None:
            self.start()
        else:
            process.kill_at = None
            if process.is_frozen:
                process.thaw()
        for reader in self.readers:
            reader.heal()

    def fill_disk(self) -> None:
        self.disk_is_full = True
        if self.process is not None:
            self.process.disk.files.trouble.is_full = True

    def mend_disk(self) -> None:
        self.disk_is_full = False
        self.disk_delay = self.world.machinery.disk
        if self.process is not None:
            self.process.disk.files.trouble.is_full = False
            self.process.disk.files.trouble.fails_next_sync = False

    def change_rate(self, rate: float) -> None:
        self.clock.change_rate(rate)
        if self.process is not None:
            for process in (self.process, *self.readers):
                process.reschedule()

    def stop(self) -> None:
        """Stop the process gracefully, after it has handed over leadership. Its log is marked as complete."""
        process, self.process = self.process, None
        if process is not None:
            process.end()
            try:
                process.disk.close()
            except DiskFailed as error:
                self.world.trace.tell(self.world.timeline.now, f"server {self.member} ends: {error}")
                process.disk.files.die()
            self.world.trace.tell(self.world.timeline.now, f"server {self.member} stops")
