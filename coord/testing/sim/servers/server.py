"""Simulated machine with a disk and a clock. Its process can be started, stopped and killed, and its power can fail."""

from collections.abc import Callable

from coord.core.config import ReplicaConfig
from coord.core.raft.types import MemberId
from coord.core.state.log.feature_levels import LATEST_FEATURE_LEVEL
from coord.server.storage.errors import DiskFailed
from coord.server.storage.store import Store
from coord.testing.sim.environment import SimulatedEnvironment
from coord.testing.sim.observer import Observe
from coord.testing.sim.servers.disk import DiskFaults, DiskImage, PowerLost, VirtualFiles
from coord.testing.sim.servers.process import Process
from coord.testing.sim.timing.clock import MachineClock


class Server:
    """Machine of one member. It keeps its disk and its clock while processes start and end on it."""

    def __init__(
        self,
        member: MemberId,
        environment: SimulatedEnvironment,
        clock: MachineClock,
        initial_members: tuple[MemberId, ...],
        configure: Callable[[Server, Store], ReplicaConfig],
        observe: Observe | None,
    ) -> None:
        """Create a machine. `configure` returns the configuration of a new process, from this server and its store."""
        self.member = member
        self.environment = environment
        self.clock = clock
        self.initial_members = initial_members
        """Members with which the server bootstraps a cluster; empty if the server is to join an existing cluster."""
        self.feature_level = LATEST_FEATURE_LEVEL
        """Highest feature level that the installed release supports."""
        self.image = DiskImage(environment.rng)
        self.disk_faults = DiskFaults()
        self.process: Process | None = None
        """Running or frozen process; None while the server is down."""
        self.is_off = False
        """Whether the machine is switched off, so that `start` and `heal` do not start a process."""
        self.start_fails_after: int | None = None
        """Number of disk calls after which the machine loses power during its next start; None for a normal start."""
        self._configure = configure
        self._observe = observe

    def start(self) -> None:
        """Start a process if the server is down: recover from the disk, then run the first turn.

        If the recovery fails because of a disk fault, the server tries again within a second.
        """
        if self.process is not None or self.is_off:
            return
        files = VirtualFiles(self.image, f"/server-{self.member}", self.disk_faults)
        store = self._recover(files)
        if store is None:
            return
        if store.torn is not None:
            self.environment.trace.mark("torn write truncated")
        if store.damage:
            self.environment.trace.mark("directory repaired")
        self.environment.log(f"server {self.member} starts, incarnation {store.incarnation}")
        observer = None if self._observe is None else self._observe(self.member, store)
        self.process = Process(
            self.environment,
            self.clock,
            self._configure(self, store),
            store,
            files,
            kill=self.kill,
            start_again=self.start,
            observer=observer,
        )

    def _recover(self, files: VirtualFiles) -> Store | None:
        """Open the data directory. If a disk fault prevents that, schedule another start and return None."""
        environment = self.environment
        timeline = environment.timeline
        rng = environment.rng

        self.disk_faults.fails_next_sync = False
        self.disk_faults.calls_until_power_loss = self.start_fails_after
        self.start_fails_after = None
        try:
            store = Store.open(
                files,
                self.member,
                environment.hardware.segment_bytes,
                lambda: rng.getrandbits(63),
                lambda: int(timeline.now * 1000) + 1,
                repairs=True,
            )
        except PowerLost:
            files.crash()
            self.image.lose_power()
            environment.log(f"server {self.member} lost power while it started")
            timeline.after(rng.uniform(0.1, 1.0), self.start)
            return None
        except DiskFailed:
            files.crash()
            environment.log(f"server {self.member} found its disk full or broken")
            timeline.after(rng.uniform(0.5, 1.0), self.start)
            return None
        files.separate()
        self.disk_faults.calls_until_power_loss = None
        return store

    def kill(self, loses_power: bool) -> None:
        """Kill the process at once. With `loses_power`, the disk may also lose any data that was not synced."""
        process = self.process
        self.process = None

        if process is not None:
            process.end()
            process.disk.files.crash()
        if loses_power:
            self.image.lose_power()
        self.environment.log(f"server {self.member} {'loses power' if loses_power else 'is killed'}")

    def stop(self) -> None:
        """Stop the process gracefully: finish its writes, and mark its log as complete."""
        process = self.process
        self.process = None

        if process is None:
            return
        process.end()
        try:
            process.disk.close()
        except DiskFailed as error:
            self.environment.log(f"server {self.member} ends: {error}")
            process.disk.files.crash()
        self.environment.log(f"server {self.member} stops")

    def heal(self) -> None:
        """End all faults of the machine, and start or continue its process."""
        self.start_fails_after = None
        self.disk_faults.heal()
        if self.process is None:
            self.start()
        else:
            self.process.heal()
