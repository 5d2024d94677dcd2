"""Reader processes of a simulated server: the production `Reader` and `ReaderLink`, with encoded frames between them.

This module replaces `coord.server.readers`: the fork, the sockets, the shared memory and the supervisor.
"""

from collections.abc import Callable
from typing import Any, NoReturn, assert_never

import msgspec

from coord.crdt.delta import Delta
from coord.frontend.events import RequestFailed
from coord.readers.link import MAX_LAG_BYTES, MAX_LAG_TICKS, ReaderLink
from coord.readers.member import ReplicaWithReaders
from coord.readers.messages import ToMember, ToReader
from coord.readers.reader import Reader
from coord.replica.events import Event
from coord.replica.inputs import Woken
from coord.sim.network.streams import Wire
from coord.sim.servers.turns import TurnLoop
from coord.sim.servers.writer import Killed
from coord.sim.timing.clock import RandomStopwatch
from coord.sim.verdict import Violation
from coord.tree.machine import Machine
from coord.tree.snapshots import Loader, freeze
from coord_protocol.frames import FrameSplitter
from tests.sim.checks.readers import check_sessions
from tests.sim.faults.kinds import CrashReader, HangReader, LagReader, ReaderFault

MAX_START_DELAY = 0.2
"""Seconds until a missing reader is forked."""

MAX_KILL_DELAY = 0.02
"""Seconds that a reader still runs after its member has closed the link."""

SPLIT_CHANCE = 0.2
"""Probability that data on a link arrives in two parts."""

_PIECE_LIMIT = 1 << 20  # znodes and bytes in a piece of the copied state

_decode_to_member = msgspec.msgpack.Decoder(ToMember).decode
_decode_to_reader = msgspec.msgpack.Decoder(ToReader).decode


class Readers:
    """Supervisor of the readers of one member process."""

    def __init__(self, process: TurnLoop, replica: ReplicaWithReaders) -> None:
        self.process = process
        self.replica = replica
        self.published = 0
        """Content of the shared memory."""
        self.started: list[ReaderProcess] = []
        """Readers that the supervisor has not killed yet."""
        self._world = process.server.world
        replica.publish = self._publish
        for _ in range(self._world.machinery.readers):
            self._world.timeline.after(0.0, self._start)

    def end(self) -> None:
        """Kill all readers, because the member has ended."""
        for reader in self.started:
            reader.end()

    def receive(self) -> None:
        """Read the links, at the beginning of the member's turn."""
        for reader in self.started:
            link = reader.link
            if not link.is_closed:
                link.has_clients = bool(reader.wires)
                for message in reader.to_member.take():
                    link.receive(message)
                if reader.to_member.has_ended:
                    link.close("it crashed")

    def pass_on(self, wire: Wire) -> bool:
        """Choose a random process for a new client. Return False if it is the member."""
        readers = [reader for reader in self.started if reader.link.takes_clients and not reader.is_over]
        reader = self._world.rng.choice([None, *readers, *readers])
        if reader is None or wire.is_operator or self.process.is_frozen:
            return False
        self._world.trace.mark("client of a reader")
        wire.listener = reader
        reader.opened(wire)
        reader.link.has_clients = True
        reader.link.flush()
        return True

    def replace(self, reader: "ReaderProcess") -> None:
        reader.end()
        self.started.remove(reader)
        self._start_later()

    def _publish(self, index: int) -> None:
        self.published = index

    def _start_later(self) -> None:
        self._world.timeline.after(self._world.rng.uniform(0, MAX_START_DELAY), self._start)

    def _start(self) -> None:
        if self.process.is_over:
            return
        if self.replica.can_attach and not self.process.is_frozen:
            self.started.append(ReaderProcess(self))
        else:
            self._start_later()


class ReaderProcess(TurnLoop):
    def __init__(self, readers: Readers) -> None:
        super().__init__(readers.process.server)
        server, replica = self.server, readers.replica
        self._readers = readers
        self._world = world = server.world
        self._was_delayed = False
        """Whether a fault explains that the member replaces this reader."""
        self._hangs_for_ever = False
        self.to_member = _Pipe(readers.process, _decode_to_member)
        self._to_reader = _Pipe(self, _decode_to_reader)
        self.link = ReaderLink(self._to_reader.send, self._on_link_closed)
        machine = fork_machine(replica.machine)
        self.core = Reader(
            replica.attach(self.link),
            machine,
            server.clock.now(),
            lambda: readers.published,
            world.rng.randbytes,
            self._on_event,
            RandomStopwatch(world.rng.getrandbits(32)),
        )
        self.connections, self.machine, self.chain_reads = self.core.connections, machine, self.core.chain_reads
        world.trace.tell(world.timeline.now, f"server {self.member} forks a reader at {machine.applied_index}")
        world.observer.on_reader(server, replica.machine, machine)

    def end(self) -> None:
        if self.is_over:
            return
        self.is_over = True
        self.to_member.close()
        if self._readers.process.is_over:
            self._world.streams.disconnect(self)
        else:
            self._world.streams.disconnect(self, reset_chance=1.0)  # the machine still runs

    def _on_link_closed(self, reason: str) -> None:
        world = self._world
        if self.link.lag_ticks >= MAX_LAG_TICKS and not self._was_delayed:
            raise Violation("a healthy reader is not replaced", f"a reader of member {self.member}: {reason}")
        world.trace.tell(world.timeline.now, f"a reader of server {self.member} is replaced: {reason}")
        world.trace.mark(f"reader replaced: {reason}")
        world.timeline.after(world.rng.uniform(0, MAX_KILL_DELAY), self._readers.replace, self)

    def _on_event(self, event: Event) -> None:
        if isinstance(event, RequestFailed):
            raise event.error
        self._world.trace.mark(type(event).__name__)

    # -- the turn

    def _run(self) -> None:
        core = self.core
        core.inbox += self._to_reader.take()
        try:
            replies = core.turn(self._take_inputs(), self.server.clock.now())
            if core.outbox:
                self._send(b"".join(core.outbox))
                core.outbox.clear()
            self.reply(replies)
        except Killed:
            self.end()
        else:
            check_sessions(self.member, core)
            self._end_turn(core.next_deadline(), not core.is_congested)

    def _send(self, frames: bytes) -> None:
        self.reach("send")
        if self.kill_at == "send half":
            frames = frames[: self._world.rng.randrange(len(frames))]
        self.to_member.send(frames)
        self.reach("send half")

    # -- faults

    def strike(self, fault: ReaderFault) -> None:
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
        self.to_member.lag = self._to_reader.lag = seconds

    def _thaw(self) -> None:
        self.is_frozen = self._hangs_for_ever
        self.reschedule()


class _Pipe:
    """One direction of a link. Bytes arrive in order, delayed, and split at any position."""

    def __init__(self, receiver: TurnLoop, decode: Callable[[bytes], Any]) -> None:
        self.lag = 0.0
        """Additional delay in seconds."""
        self.has_ended = False
        """Whether the end of the stream has arrived."""
        self._receiver = receiver
        self._world = receiver.server.world
        self._decode = decode
        self._splitter = FrameSplitter(MAX_LAG_BYTES)
        self._frames: list[bytes] = []
        self._last_arrival = 0.0

    def send(self, data: bytes) -> None:
        if len(data) > 1 and self._world.rng.random() < SPLIT_CHANCE:
            cut = self._world.rng.randrange(1, len(data))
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
        world = self._world
        delay = self.lag + world.machinery.reader_delay * 2 * world.rng.random()
        self._last_arrival = max(self._last_arrival, world.timeline.now + delay)
        world.timeline.at(self._last_arrival, self._arrive, data)

    def _arrive(self, data: bytes | None) -> None:
        if data is None:
            self.has_ended = True
        else:
            self._world.trace.note(self._world.timeline.now, "reader link", self._receiver.member, 0, data)
            self._frames += self._splitter.feed(data)
        self._receiver.deliver(Woken())


def fork_machine(original: Machine) -> Machine:
    """Return a copy of the state. As after a real fork, it has references to the member that the reader must remove."""
    frozen, loader = freeze(original), Loader(original.feature_levels.known)
    while (piece := frozen.next_piece(_PIECE_LIMIT, _PIECE_LIMIT)) is not None:
        loader.add(piece)
    machine = Machine(original.watches, original.feature_levels.known)
    machine.adopt(loader.finish())
    machine.chain_index, machine.acl_index = original.chain_index, original.acl_index  # not in a snapshot
    machine.merging.own_writer = original.merging.own_writer
    machine.merging.on_merged = _merge_in_member
    if machine.tree.policies is not None and original.tree.policies is not None:
        machine.tree.policies.plans.update(original.tree.policies.plans)
    return machine


def _merge_in_member(delta: Delta) -> NoReturn:
    raise Violation("a reader uses no object of its member", f"it reports the merge of {delta.id}")
