"""Process of a simulated server. It can be frozen, or killed in the middle of a turn.

The process runs the production code: a `Replica`, and the coroutine `drive`. Only the driver's hub, disk and clock are
virtual. `Process.gather` suspends the coroutine until a given local time, and `TurnLoop` decides when to resume it.
"""

from collections.abc import Callable, Coroutine, Generator, Sequence
from types import coroutine
from typing import Final, NoReturn

from coord.core.assembly import build_server
from coord.core.config import ReplicaConfig
from coord.core.frontend.events import RequestFailed
from coord.core.frontend.inputs import Replies
from coord.core.raft.ready import IntegrityChanged
from coord.core.raft.types import Integrity, MemberId
from coord.core.replica.environment import Environment
from coord.core.replica.inputs import DataLost, FromPeer, Input, PeerLost, PeerSending, PeerUp, Removed
from coord.core.replica.integrity.restart import AddedAgain
from coord.core.replica.integrity.stored_incarnations import StoredIncarnations
from coord.core.replica.reporting.events import ClusterKnown, Event, FeatureLevelRaised, MembersKnown, PeerRefused
from coord.server.driver import drive
from coord.server.peers.codec import decode_frame, encode_frame
from coord.server.peers.handshake import HandshakeState
from coord.server.peers.handshake_state import build_handshake_state
from coord.server.storage.errors import DiskFailed
from coord.server.storage.store import Store
from coord.testing.sim.environment import SimulatedEnvironment
from coord.testing.sim.observer import Messages, ProcessObserver
from coord.testing.sim.servers.disk import VirtualFiles
from coord.testing.sim.servers.disk_threads import VirtualDisk
from coord.testing.sim.servers.turns import Killed, TurnLoop
from coord.testing.sim.timing.clock import MachineClock, RandomStopwatch
from coord.testing.sim.violation import Violation
from coord_protocol.frames import LENGTH

RESTART_DELAY: Final = 0.1
"""Seconds until a server that has requested a restart is started again."""


@coroutine
def _suspend(until: float, take_clients: bool) -> Generator[tuple[float, bool]]:
    """Suspend the driver. `Process._turn` receives the arguments as the result of `send`."""
    yield until, take_clients


class Process:
    """Running server: the driver and its replica.

    It is the `Hub` of the driver, and the `Port` of the links to other members.
    """

    def __init__(
        self,
        environment: SimulatedEnvironment,
        clock: MachineClock,
        config: ReplicaConfig,
        store: Store,
        files: VirtualFiles,
        *,
        kill: Callable[[bool], None],
        start_again: Callable[[], None],
        observer: ProcessObserver | None,
    ) -> None:
        """Build the replica, run its first turn, and connect to the network.

        `kill` and `start_again` are the methods `kill` and `start` of the `Server` on which the process runs.
        """
        self.member = config.raft.member
        self.environment = environment
        self.loop = TurnLoop(self.member, environment, clock, observer, self._run)
        self.frozen_seconds = 0.0
        """Total seconds of freezes that the lease clock must not count. The lease clock does count the first
        `max_clock_advance` seconds of each freeze."""
        self.kill_loses_power = False
        """Whether the machine also loses power when the process is killed at `TurnLoop.kill_at`."""
        self._frozen_at = 0.0
        self._kill = kill
        self._start_again = start_again
        self._observer = observer

        self._stored_incarnations = StoredIncarnations(store.stored.batches)
        rng = environment.rng
        stopwatch = RandomStopwatch(rng.getrandbits(32))
        self.parts = build_server(
            config,
            store.take_stored(),
            clock.now(),
            Environment(rng.random, rng.randbytes, stopwatch, self._on_event),
            store.read_state(),
            store.history.heads,
        )
        self.replica = self.parts.replica
        if observer is not None:
            observer.on_replica(self.parts, stopwatch)

        self.disk = VirtualDisk(self.loop, store, files, self._run_guarded, observer)
        self._driver: Coroutine[tuple[float, bool], None, NoReturn] = drive(self.replica, self, self.disk, clock)
        self._run()
        environment.links.plug(self.member, self)
        environment.streams.listen(self.member, self.loop)

    def end(self) -> None:
        """End the process and disconnect it. Frames that are in transit to other members arrive."""
        self.loop.has_ended = True
        self._driver.close()
        self.environment.links.unplug(self.member)
        self.environment.streams.hang_up(self.member)

    def freeze(self) -> None:
        """Run no more turns until `thaw`, as after SIGSTOP. Inputs queue up."""
        self.loop.is_frozen = True
        self._frozen_at = self.environment.timeline.now

    def thaw(self) -> None:
        """Continue a frozen process. Does nothing if the process is not frozen, or has ended."""
        if not self.loop.is_frozen or self.loop.has_ended:
            return
        self.loop.is_frozen = False

        # The lease clock counts the beginning of a freeze: see `frozen_seconds`.
        counted = self.replica.config.max_clock_advance / self.loop.clock.rate
        self.frozen_seconds += max(0.0, self.environment.timeline.now - self._frozen_at - counted)
        self.loop.reschedule()

    def heal(self) -> None:
        """Cancel a pending kill, and let the process continue."""
        self.loop.kill_at = None
        self.thaw()

    def _run(self) -> None:
        self._run_guarded(self._turn)

    def _turn(self) -> None:
        """Resume the driver, which runs one turn and suspends itself in its next `gather`."""
        deadline, takes_clients = self._driver.send(None)
        self.loop.end_turn(deadline, takes_clients)

    def _run_guarded(self, step: Callable[[], None]) -> None:
        """Call `step`, and end the process if a fault kills it, if its disk fails, or if it requests a restart.

        After a disk failure, the server loses power as well in half of the cases.
        """
        try:
            step()
        except Killed:
            self._kill(self.kill_loses_power)
        except DiskFailed as error:
            self.environment.log(f"server {self.member} ends: {error}")
            self._kill(self.environment.rng.random() < 0.5)
        except AddedAgain:
            self.environment.trace.mark("added again")
            self._kill(False)
            self.environment.timeline.after(RESTART_DELAY, self._start_again)

    def _on_event(self, event: Event) -> None:
        """React to an event of the replica. An event that shows a defect of the server ends the simulation."""
        if isinstance(event, ClusterKnown):
            self.disk.adopt_cluster(event.cluster_id)
        elif isinstance(event, MembersKnown):
            self.environment.links.members_changed(self.member)
        elif isinstance(event, RequestFailed):
            raise event.error
        elif isinstance(event, PeerRefused):
            text = f"member {self.member} refused member {event.sender}: {event.reason}"
            raise Violation("members send only valid messages", text)
        elif isinstance(event, IntegrityChanged):
            self.environment.trace.mark("data restored" if event.integrity is Integrity.INTACT else "data lost")
        elif isinstance(event, FeatureLevelRaised):
            self.environment.trace.mark(f"feature level {event.level}")
        else:
            self.environment.trace.mark(type(event).__name__)

    # -- Hub: called by the driver

    async def gather(self, until: float, take_clients: bool) -> Sequence[Input]:
        await _suspend(until, take_clients)
        if self._observer is not None:
            self._observer.on_turn_begin()
        return self.loop.take_inputs()

    def send(self, messages: Messages) -> None:
        self.loop.kill_point("send")
        frames = [encode_frame(content) for _, content in messages]
        if self._observer is not None:
            self._observer.on_messages(messages, frames)
        for position, (receiver, _) in enumerate(messages):
            if position:
                self.loop.kill_point("send half")
            self.environment.links.send(self.member, receiver, frames[position])

    def reply(self, replies: Replies) -> None:
        self.loop.reply(replies)

    # -- Port: called by the links to other members

    @property
    def handshake_state(self) -> HandshakeState:
        address = self.replica.config.peer_address
        return build_handshake_state(self.replica, self.disk.store, self._stored_incarnations, address)

    def on_linked(self, member: MemberId) -> None:
        if self._observer is not None:
            self._observer.on_link(member)

    def on_report(self, report: DataLost | Removed) -> None:
        self.loop.deliver(report)

    def on_frame(self, sender: MemberId, frame: bytes) -> None:
        self.loop.deliver(FromPeer(sender, decode_frame(frame[LENGTH.size :])))

    def on_sending(self, sender: MemberId, seconds: float) -> None:
        self.loop.deliver(PeerSending(sender, seconds))

    def on_peer_up(self, member: MemberId) -> None:
        self.loop.deliver(PeerUp(member))

    def on_peer_lost(self, member: MemberId) -> None:
        self.loop.deliver(PeerLost(member))
