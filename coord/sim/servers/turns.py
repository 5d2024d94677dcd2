"""Common part of the processes of members and readers: the times of their turns, and their clients' connections.

A turn runs when an input has arrived or a deadline has come, but not while the process is frozen or still busy with its
last turn.
"""

from abc import ABC, abstractmethod
from math import inf
from typing import TYPE_CHECKING

from coord.backends.chain.reads import ChainReads
from coord.frontend.connections import Connections
from coord.frontend.inputs import Closed, ConnectionId, Opened, Received, Replies
from coord.replica.inputs import Input
from coord.sim.network.streams import Wire
from coord.sim.servers.writer import Killed
from coord.tree.machine import Machine
from tests.sim.checks.bounds import check_replies

if TYPE_CHECKING:
    from coord.sim.servers.server import Server


class TurnLoop(ABC):
    connections: Connections
    machine: Machine
    chain_reads: ChainReads
    """These three are set by the subclass."""

    def __init__(self, server: "Server") -> None:
        self.server = server
        self.member = server.member
        self.is_frozen = False
        self.is_over = False
        self.kill_at: str | None = None
        """Point of the next turn at which the process is killed; see `reach`."""

        self._timeline = server.world.timeline
        self.wires: dict[ConnectionId, Wire] = {}
        self._inbox: list[Input] = []
        self._client_inbox: list[Input] = []
        """Data received from clients. It stays here while the process is congested."""

        self._until = 0.0
        self._takes_clients = True
        self._is_turn_due = False
        """A turn is scheduled for the time when the process is no longer busy."""

        self._alarm = inf
        """Time of the next check whether the deadline has been reached. Never later than the deadline."""

        self._busy_until = server.world.timeline.now

    @abstractmethod
    def _run(self) -> None:
        """Run a turn, from `_take_inputs` to `_end_turn`."""

    def _take_inputs(self) -> list[Input]:
        self.reach("wake")
        batch, self._inbox = self._inbox, []
        if self._takes_clients:
            batch += self._client_inbox
            self._client_inbox = []
        return batch

    def _end_turn(self, until: float, takes_clients: bool) -> None:
        """Schedule the next turn, at the latest for the local time `until`."""
        world = self.server.world
        world.observer.chain.on_turn(self)
        self._until, self._takes_clients = until, takes_clients
        self._busy_until = self._timeline.now + world.machinery.turn * 2 * world.rng.random()
        self.reschedule()

    def reach(self, point: str) -> None:
        """Mark that the turn has reached `point`. If a fault has selected this point, the process is killed here."""
        if self.kill_at == point:
            raise Killed

    def reply(self, replies: Replies) -> None:
        self.reach("reply")
        world = self.server.world
        check_replies(self.member, replies)
        world.observer.on_replies(self, replies)
        for position, (connection, data) in enumerate(replies.chunks):
            if position:
                self.reach("reply half")
            wire = self.wires.get(connection)
            if wire is not None and data:
                world.observer.chain.on_output(self, connection, wire.requests.on_sent(data))
                world.streams.send_down(wire, data)
        for connection in replies.full:
            if connection in self.wires:
                self.deliver_from_client(Received(connection, b""))
        for connection in replies.closing:
            wire = self.wires.pop(connection, None)
            if wire is not None:
                world.streams.close_server_end(wire)

    # -- the scheduler

    def deliver(self, item: Input) -> None:
        self._inbox.append(item)
        self._see_to_work()

    def deliver_from_client(self, item: Input) -> None:
        self._client_inbox.append(item)
        if self._takes_clients:
            self._see_to_work()

    def reschedule(self) -> None:
        """Schedule the next turn. Called after a turn, a freeze, or a change of the clock's rate."""
        if self._inbox or (self._client_inbox and self._takes_clients):
            self._see_to_work()
        else:
            self._see_to_deadline()

    def _see_to_work(self) -> None:
        if not self._is_turn_due and not self.is_frozen:
            self._is_turn_due = True
            self._timeline.at(self._busy_until, self._on_work)

    def _on_work(self) -> None:
        self._is_turn_due = False
        if not self.is_frozen and not self.is_over:
            self._run()

    def _see_to_deadline(self) -> None:
        at = max(self.server.clock.true_time_of(self._until), self._busy_until)
        # An alarm that is set for an earlier time finds that it is too early, and sets the next one.
        if at < self._alarm:
            self._alarm = at
            self._timeline.at(at, self._on_alarm, at)

    def _on_alarm(self, alarm: float) -> None:
        if alarm != self._alarm or self.is_over:
            return
        self._alarm = inf
        if self._is_turn_due or self.is_frozen:
            return
        if self.server.clock.true_time_of(self._until) <= self._timeline.now:
            self._run()
        else:
            self._see_to_deadline()

    # -- Listener: events from clients

    def opened(self, wire: Wire) -> None:
        self.wires[wire.id] = wire
        self.deliver(Opened(wire.id, wire.address, is_operator=wire.is_operator))

    def received(self, wire: Wire, data: bytes) -> None:
        world = self.server.world
        world.trace.note(world.timeline.now, "to server", self.member, wire.id, data)
        world.observer.on_requests(self, wire.id, data)
        world.observer.chain.on_requests(self, wire.id, wire.requests.on_received(data, world.timeline.now))
        self.deliver_from_client(Received(wire.id, data))

    def closed(self, wire: Wire) -> None:
        self.wires.pop(wire.id, None)
        self.deliver_from_client(Closed(wire.id))
