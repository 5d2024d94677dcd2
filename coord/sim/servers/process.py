"""One server process. It can be started, stopped, frozen, or killed in the middle of a turn.

It runs the production code: `Store.open` on its disk, a `Replica`, and the coroutine `drive`. Only the three objects
that wait are virtual. `Hub.gather` suspends the coroutine until a given local time. `TurnLoop` resumes it.
"""

from collections.abc import Callable, Coroutine, Generator, Sequence
from types import coroutine
from typing import TYPE_CHECKING, NoReturn

from coord.config import ReplicaConfig
from coord.frontend.events import RequestFailed
from coord.raft.ready import IntegrityChanged
from coord.raft.types import Integrity, MemberId
from coord.readers.member import ReplicaWithReaders
from coord.replica.events import ClusterKnown, Event, MembersKnown, PeerRefused
from coord.replica.inputs import DataLost, FromPeer, HandOver, Input, PeerLost, PeerUp
from coord.replica.messages import PeerMessage
from coord.replica.replica import Replica
from coord.replica.restart import AddedAgain
from coord.replica.stored_starts import StoredStarts
from coord.server.driver import drive
from coord.server.handshake_state import handshake_state_of
from coord.sim.network.streams import Wire
from coord.sim.servers.disk import VirtualFiles
from coord.sim.servers.turns import TurnLoop
from coord.sim.servers.writer import Killed, VirtualDisk
from coord.sim.timing.clock import RandomStopwatch
from coord.sim.verdict import Violation
from coord.storage.errors import DiskFailed
from coord.storage.store import Store
from coord.transport.codec import decode_frame, encode_frame
from coord.transport.handshake import HandshakeState
from coord_protocol.frames import LENGTH
from tests.sim.checks.bounds import TurnMeter, check_message
from tests.sim.readers import Readers

if TYPE_CHECKING:
    from coord.sim.servers.server import Server


@coroutine
def _suspend(until: float, take_clients: bool) -> Generator[tuple[float, bool], None, None]:
    yield until, take_clients


SUPERVISED_PAUSE = 0.1
"""Seconds until a server that has requested a restart is started again."""


class Process(TurnLoop):
    """Running server: the driver, its replica, and the virtual hub and disk that the driver waits for."""

    def __init__(self, server: "Server", store: Store, files: VirtualFiles, config: ReplicaConfig) -> None:
        super().__init__(server)
        world = server.world
        self.store = store
        self.slept = 0.0
        """Total seconds for which the process was frozen. Each freeze counts less the delay that the lease clock
        includes anyway (`max_clock_step`)."""

        self.kill_loses_power = False
        self._frozen_at = 0.0
        rng = world.rng
        stopwatch = RandomStopwatch(rng.getrandbits(32))
        self.meter = TurnMeter(config, stopwatch)
        self._stored_starts = StoredStarts(store.stored.batches)
        self.replica = (ReplicaWithReaders if world.machinery.readers else Replica)(
            config,
            store.stored,
            store.incarnation,
            server.clock.now(),
            rng.random,
            rng.randbytes,
            self._on_event,
            state=store.read_state(),
            stopwatch=stopwatch,
        )
        self.connections, self.machine = self.replica.connections, self.replica.machine
        self.chain_reads = self.replica.chain.reads
        self.readers = Readers(self, self.replica) if isinstance(self.replica, ReplicaWithReaders) else None
        world.observer.on_replica(server, self.replica, self.meter)
        self.disk = VirtualDisk(self, store, files)
        self._driver: Coroutine[tuple[float, bool], None, NoReturn] = drive(self.replica, self, self.disk, server.clock)
        self._run()
        world.links.plug(self.member, self)
        world.streams.listen(self.member, self)

    def end(self) -> None:
        """End the process. The data that it has sent and written remains."""
        self.is_over = True
        self._driver.close()
        world = self.server.world
        world.links.unplug(self.member)
        world.streams.hang_up(self.member)
        if self.readers is not None:
            self.readers.end()

    # -- the scheduler

    def freeze(self) -> None:
        self.is_frozen = True
        self._frozen_at = self._timeline.now

    def thaw(self) -> None:
        """Continue a frozen process. Does nothing if it is not frozen, or has ended."""
        if not self.is_frozen or self.is_over:
            return
        self.is_frozen = False
        rate = self.server.clock.rate
        self.slept += max(0.0, self._timeline.now - self._frozen_at - self.replica.config.max_clock_step / rate)
        self.reschedule()

    def _run(self) -> None:
        self.attempt(self._turn)

    def _turn(self) -> None:
        self._end_turn(*self._driver.send(None))
        self.server.world.observer.on_turn(self.server)

    def attempt(self, something: Callable[[], None]) -> None:
        """Call `something`, and end the process if it is killed, if its disk fails, or if it requests a restart.

        After a disk failure, the server loses power as well in half of the cases.
        """
        try:
            something()
        except Killed:
            self.server.kill(self.kill_loses_power)
        except DiskFailed as error:
            world = self.server.world
            world.trace.tell(self._timeline.now, f"server {self.member} ends: {error}")
            self.server.kill(loses_power=world.rng.random() < 0.5)
        except AddedAgain:
            self.server.world.trace.mark("added again")
            self.server.kill(loses_power=False)
            self._timeline.after(SUPERVISED_PAUSE, self.server.start)

    def _on_event(self, event: Event) -> None:
        if isinstance(event, ClusterKnown):
            self.disk.adopt_cluster(event.cluster_id)
        elif isinstance(event, MembersKnown):
            self.server.world.links.members_changed(self.member)
        elif isinstance(event, RequestFailed):
            raise event.error
        elif isinstance(event, PeerRefused):
            text = f"member {self.member} refused member {event.sender}: {event.reason}"
            raise Violation("members send only valid messages", text)
        elif isinstance(event, IntegrityChanged):
            self.server.world.trace.mark("data restored" if event.integrity is Integrity.INTACT else "data lost")
        else:
            self.server.world.trace.mark(type(event).__name__)

    # -- Hub

    async def gather(self, until: float, take_clients: bool) -> Sequence[Input]:
        await _suspend(until, take_clients)
        self.meter.begin()
        if self.readers is not None:
            self.readers.receive()
        return self._take_inputs()

    def send(self, messages: Sequence[tuple[MemberId, Sequence[PeerMessage]]]) -> None:
        self.reach("send")
        if not messages:
            return
        world = self.server.world
        world.observer.on_messages(self.server, messages)
        for position, (receiver, content) in enumerate(messages):
            if position:
                self.reach("send half")
            frame = encode_frame(content)
            check_message(self.member, content, frame)
            world.links.send(self.member, receiver, frame)

    # -- Port: events from other members

    @property
    def standpoint(self) -> HandshakeState:
        return handshake_state_of(self.replica, self.store, self._stored_starts)

    def linked(self, member: MemberId) -> None:
        self.server.world.observer.on_link(self.server, member)

    def lost_data(self) -> None:
        self.deliver(DataLost())

    def frame(self, sender: MemberId, frame: bytes) -> None:
        self.deliver(FromPeer(sender, decode_frame(frame[LENGTH.size :])))

    def peer_up(self, member: MemberId) -> None:
        self.deliver(PeerUp(member))

    def peer_lost(self, member: MemberId) -> None:
        self.deliver(PeerLost(member))

    # -- Listener: events from clients

    def opened(self, wire: Wire) -> None:
        if self.readers is None or not self.readers.pass_on(wire):
            super().opened(wire)

    def hand_over(self) -> None:
        self.deliver(HandOver())
