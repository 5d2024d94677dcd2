"""Reader processes of a simulated server: the production `Reader` and `ReaderLink`, with encoded frames between them.

This module replaces `coord.server.readers`: the fork, the sockets, the shared memory and the supervisor.
"""

from collections.abc import Callable
from typing import Any, NoReturn, TypeAlias, assert_never

import msgspec

from coord.assembly import build_reader
from coord.crdt.delta import Delta
from coord.frontend.events import RequestFailed
from coord.readers.feed import Feed
from coord.readers.link import MAX_LAG_BYTES, MAX_LAG_TICKS, ReaderLink
from coord.readers.messages import ToMain, ToReader
from coord.readers.reader import Reader
from coord.replica.core import Surroundings
from coord.replica.events import Event
from coord.replica.inputs import Woken
from coord.replica.replica import Replica
from coord.sim.environment import Environment
from coord.sim.network.streams import Wire
from coord.sim.observer import TurnObserver
from coord.sim.servers.server import Server
from coord.sim.servers.turns import Killed, TurnLoop
from coord.sim.timing.clock import RandomStopwatch
from coord.sim.violation import Violation
from coord.tree.machine import Machine
from coord.tree.snapshots import Loader, freeze
from coord_protocol.frames import FrameSplitter
from tests.sim.faults.kinds import CrashReader, HangReader, LagReader, ReaderFault

MAX_START_DELAY = 0.2
"""Seconds until a missing reader is forked."""

MAX_KILL_DELAY = 0.02
"""Seconds that a reader still runs after its main process has closed the link."""

SPLIT_PROBABILITY = 0.2
"""Probability that data on a link arrives in two parts."""

_PIECE_LIMIT = 1 << 20  # znodes and bytes in a piece of the copied state

_decode_to_main = msgspec.msgpack.Decoder(ToMain).decode
_decode_to_reader = msgspec.msgpack.Decoder(ToReader).decode


ObserveReader: TypeAlias = Callable[[Machine, Reader], TurnObserver]
"""Returns the observer for a new reader, which was forked from this state of the main process."""


def supervisor_of(server: Server) -> "ReaderSupervisor | None":
    """Return the supervisor of a server's readers; None if the server is down, or has no readers."""
    readers = None if server.process is None else server.process.readers
    return readers if isinstance(readers, ReaderSupervisor) else None


def readers_of(server: Server) -> list["ReaderProcess"]:
    """Return the reader processes of a server that run or hang."""
    supervisor = supervisor_of(server)
    return [] if supervisor is None else supervisor.running


class ReaderSupervisor:
    """Supervisor of the readers of one main process. Implements `coord.sim.servers.process.Readers`."""

    def __init__(self, process: TurnLoop, replica: Replica, feed: Feed, observe: ObserveReader) -> None:
        self.process = process
        self.replica = replica
        self.feed = feed
        self.observe = observe
        self.published = 0
        """Content of the shared memory."""
        self.started: list[ReaderProcess] = []
        """Readers that the supervisor has not killed yet."""
        self.environment = process.environment
        for _ in range(self.environment.hardware.readers):
            self.environment.timeline.after(0.0, self._start)

    @property
    def running(self) -> list["ReaderProcess"]:
        """Readers that run or hang."""
        return [reader for reader in self.started if not reader.has_ended]

    def end(self) -> None:
        for reader in self.started:
            reader.end()

    def heal(self) -> None:
        for reader in self.running:
            reader.heal()

    def receive(self) -> None:
        """Read the links, at the beginning of the main process's turn."""
        for reader in self.started:
            link = reader.link
            if not link.is_closed:
                link.has_clients = bool(reader.wires)
                for message in reader.to_main.take():
                    link.receive(message)
                if reader.to_main.has_ended:
                    link.close("it crashed")

    def hand_off(self, wire: Wire) -> bool:
        """Choose a random process for a new client. Return False if it is the main process."""
        readers = [reader for reader in self.started if reader.link.takes_clients and not reader.has_ended]
        reader = self.environment.rng.choice([None, *readers, *readers])
        if reader is None or wire.is_operator or self.process.is_frozen:
            return False
        self.environment.trace.mark("client of a reader")
        wire.listener = reader
        reader.opened(wire)
        reader.link.has_clients = True
        reader.link.flush()
        return True

    def replace(self, reader: "ReaderProcess") -> None:
        reader.end()
        self.started.remove(reader)
        self._start_later()

    def publish(self, index: int) -> None:
        self.published = index

    def _start_later(self) -> None:
        self.environment.timeline.after(self.environment.rng.uniform(0, MAX_START_DELAY), self._start)

    def _start(self) -> None:
        if self.process.has_ended:
            return
        if self.feed.can_attach and not self.process.is_frozen:
            self.started.append(ReaderProcess(self))
        else:
            self._start_later()


class ReaderProcess(TurnLoop):
    def __init__(self, readers: ReaderSupervisor) -> None:
        main, replica, environment = readers.process, readers.replica, readers.environment
        self._readers = readers
        self._was_delayed = False
        """Whether a fault explains that the main process replaces this reader."""
        self._hangs_for_ever = False
        self.to_main = _Pipe(main, environment, _decode_to_main)
        self._to_reader = _Pipe(self, environment, _decode_to_reader)
        self.link = ReaderLink(self._to_reader.send, self._on_link_closed)
        machine = fork_machine(replica.machine)
        rng = environment.rng
        surroundings = Surroundings(rng.random, rng.randbytes, RandomStopwatch(rng.getrandbits(32)), self._on_event)
        start = readers.feed.attach(self.link)
        self.core = build_reader(start, machine, main.clock.now(), surroundings, lambda: readers.published)
        environment.log(f"server {main.member} forks a reader at {machine.applied_index}")
        super().__init__(main.member, environment, main.clock, readers.observe(replica.machine, self.core))

    def end(self) -> None:
        if self.has_ended:
            return
        self.has_ended = True
        self.to_main.close()
        if self._readers.process.has_ended:
            self.environment.streams.disconnect(self)
        else:
            self.environment.streams.disconnect(self, reset_probability=1.0)  # the machine still runs

    def _on_link_closed(self, reason: str) -> None:
        environment = self.environment
        if self.link.lag_ticks >= MAX_LAG_TICKS and not self._was_delayed:
            raise Violation("a healthy reader is not replaced", f"a reader of server {self.member}: {reason}")
        environment.log(f"a reader of server {self.member} is replaced: {reason}")
        environment.trace.mark(f"reader replaced: {reason}")
        environment.timeline.after(environment.rng.uniform(0, MAX_KILL_DELAY), self._readers.replace, self)

    def _on_event(self, event: Event) -> None:
        if isinstance(event, RequestFailed):
            raise event.error
        self.environment.trace.mark(type(event).__name__)

    # -- the turn

    def _run(self) -> None:
        core = self.core
        core.inbox += self._to_reader.take()
        try:
            replies = core.turn(self._take_inputs(), self.clock.now())
            if core.uplink.outbox:
                self._send(b"".join(core.uplink.outbox))
                core.uplink.outbox.clear()
            self.reply(replies)
        except Killed:
            self.end()
        else:
            self._end_turn(core.next_deadline(), not core.is_congested)

    def _send(self, frames: bytes) -> None:
        self.kill_point("send")
        if self.kill_at == "send half":
            frames = frames[: self.environment.rng.randrange(len(frames))]
        self.to_main.send(frames)
        self.kill_point("send half")

    # -- faults

    def inject(self, fault: ReaderFault) -> None:
        match fault:
            case CrashReader():
                self.kill_at = fault.point
            case HangReader():
                self._was_delayed = self.is_frozen = True
                self._hangs_for_ever |= fault.is_final
                self._timeline.after(fault.lasts, self._thaw)
            case LagReader():
                self._was_delayed = True
                self._set_lag(fault.seconds)
                self._timeline.after(fault.lasts, self._set_lag, 0.0)
            case _:
                assert_never(fault)

    def heal(self) -> None:
        self.kill_at = None
        self._set_lag(0.0)
        self._thaw()

    def _set_lag(self, seconds: float) -> None:
        self.to_main.lag = self._to_reader.lag = seconds

    def _thaw(self) -> None:
        self.is_frozen = self._hangs_for_ever
        self.reschedule()


class _Pipe:
    """One direction of a link. Bytes arrive in order, delayed, and split at any position."""

    def __init__(self, receiver: TurnLoop, environment: Environment, decode: Callable[[bytes], Any]) -> None:
        self.lag = 0.0
        """Additional delay in seconds."""
        self.has_ended = False
        """Whether the end of the stream has arrived."""
        self._receiver = receiver
        self.environment = environment
        self._decode = decode
        self._splitter = FrameSplitter(MAX_LAG_BYTES)
        self._frames: list[bytes] = []
        self._last_arrival = 0.0

    def send(self, data: bytes) -> None:
        if len(data) > 1 and self.environment.rng.random() < SPLIT_PROBABILITY:
            cut = self.environment.rng.randrange(1, len(data))
            self._depart(data[:cut])
            data = data[cut:]
        self._depart(data)

    def close(self) -> None:
        self._depart(None)

    def take(self) -> list[Any]:
        """Return the messages that have arrived since the last call."""
        frames, self._frames = self._frames, []
        return list(map(self._decode, frames))

    def _depart(self, data: bytes | None) -> None:
        environment = self.environment
        delay = self.lag + environment.hardware.reader_delay * 2 * environment.rng.random()
        self._last_arrival = max(self._last_arrival, environment.timeline.now + delay)
        environment.timeline.at(self._last_arrival, self._arrive, data)

    def _arrive(self, data: bytes | None) -> None:
        if data is None:
            self.has_ended = True
        else:
            self.environment.trace.record(self.environment.timeline.now, "reader link", self._receiver.member, 0, data)
            self._frames += self._splitter.feed(data)
        self._receiver.deliver(Woken())


def fork_machine(original: Machine) -> Machine:
    """Return a copy of the state. Like a real fork, it refers to the main process; the reader must undo that."""
    frozen, loader = freeze(original), Loader(original.feature_levels.known)
    while (piece := frozen.next_piece(_PIECE_LIMIT, _PIECE_LIMIT)) is not None:
        loader.add(piece)
    machine = Machine(original.watches, original.feature_levels.known, original.history.max_bytes)
    machine.adopt(loader.finish())
    machine.chain_index, machine.acl_index = original.chain_index, original.acl_index  # not in a snapshot
    machine.merging.set_listener(_MainProcessDeltas(original))
    return machine


class _MainProcessDeltas:
    """Stands for the main process's deltas, which a forked state still refers to."""

    def __init__(self, original: Machine) -> None:
        assert original.merging.listener is not None, "a main process has deltas"
        self.own_writer = original.merging.listener.own_writer

    def on_merged(self, merged: Delta) -> NoReturn:
        raise Violation("a reader uses no object of its main process", f"it reports the merge of {merged.id}")
