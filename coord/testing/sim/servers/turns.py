"""The event loop of a simulated process: the times of its turns, and its clients' connections.

A turn runs when an input has arrived or the process's deadline has come. It does not run while the process is frozen,
or still busy with its previous turn.
"""

from collections.abc import Callable
from math import inf

from coord.core.frontend.inputs import Closed, ConnectionId, Drained, Opened, Received, Replies
from coord.core.raft.types import MemberId
from coord.core.replica.inputs import Input
from coord.testing.sim.environment import SimulatedEnvironment
from coord.testing.sim.network.streams import Wire
from coord.testing.sim.observer import ProcessObserver
from coord.testing.sim.timing.clock import MachineClock


class Killed(BaseException):
    """A fault kills the process in the middle of a turn.

    This is not an `Exception`, so that no handler in the server catches it.
    """


class TurnLoop:
    """Collects the inputs of a process, and decides when its turns run. It is the `Listener` of client connections."""

    def __init__(
        self,
        member: MemberId,
        environment: SimulatedEnvironment,
        clock: MachineClock,
        observer: ProcessObserver | None,
        run: Callable[[], None],
    ) -> None:
        """`run` runs one turn, from `take_inputs` to `end_turn`."""
        self.member = member
        self.environment = environment
        self.clock = clock
        self.is_frozen = False
        self.has_ended = False
        self.kill_at: str | None = None
        """Name of the `kill_point` at which the process is to be killed, or None."""

        self.wires: dict[ConnectionId, Wire] = {}
        """Open connections of clients."""

        self._run = run
        self._observer = observer
        self._timeline = environment.timeline
        self._inbox: list[Input] = []
        """Inputs for the next turn, except those in `_client_inbox`."""

        self._client_inbox: list[Input] = []
        """Data from clients, and the ends of their connections. They stay here while `_takes_clients` is false."""

        self._takes_clients = True
        """Whether the process reads from its clients. It stops doing so while it is congested."""

        self._deadline = 0.0
        """Time by the machine's clock at which the process wants a turn even without an input."""

        self._is_turn_due = False
        """Whether a turn is scheduled because an input has arrived."""

        self._alarm = inf
        """True time of the next check whether `_deadline` has come; infinite if no check is scheduled."""

        self._busy_until = environment.timeline.now
        """True time at which the work of the previous turn ends."""

    def take_inputs(self) -> list[Input]:
        """Remove and return the inputs of the turn that begins."""
        self.kill_point("wake")
        batch = self._inbox
        self._inbox = []
        if self._takes_clients:
            batch += self._client_inbox
            self._client_inbox = []
        return batch

    def end_turn(self, deadline: float, takes_clients: bool) -> None:
        """Draw the duration of the turn, and schedule the next turn. `deadline` is a time by the machine's clock."""
        if self._observer is not None:
            self._observer.on_turn_end()
        self._deadline = deadline
        self._takes_clients = takes_clients
        self._busy_until = self._timeline.now + self.environment.hardware.turn * 2 * self.environment.rng.random()
        self.reschedule()

    def kill_point(self, name: str) -> None:
        """Raise `Killed` if a fault has chosen the point of a turn with this name (`kill_at`)."""
        if self.kill_at == name:
            raise Killed

    def reply(self, replies: Replies) -> None:
        """Send the output of a turn to the clients, and close the connections that the turn has ended."""
        self.kill_point("reply")
        streams = self.environment.streams
        if self._observer is not None:
            self._observer.on_replies(replies)

        for position, (connection, data) in enumerate(replies.chunks):
            if position:
                self.kill_point("reply half")
            wire = self.wires.get(connection)
            if wire is not None and data:
                if self._observer is not None:
                    self._observer.on_sent(connection, data)
                streams.send_down(wire, data)

        for connection in replies.full:  # a simulated connection has no send buffer that could stay full
            if connection in self.wires:
                self.deliver_from_client(Drained(connection))
        for connection in replies.closing:
            wire = self.wires.pop(connection, None)
            if wire is not None:
                streams.close_server_end(wire)

    # -- scheduling of turns

    def deliver(self, item: Input) -> None:
        """Pass an input to the next turn."""
        self._inbox.append(item)
        self._schedule_turn()

    def deliver_from_client(self, item: Input) -> None:
        """Pass an input to the next turn in which the process reads from its clients."""
        self._client_inbox.append(item)
        if self._takes_clients:
            self._schedule_turn()

    def reschedule(self) -> None:
        """Schedule the next turn. Called after a turn, a freeze, or a change of the clock's rate."""
        if self._inbox or (self._client_inbox and self._takes_clients):
            self._schedule_turn()
        else:
            self._set_alarm()

    def _schedule_turn(self) -> None:
        if not self._is_turn_due and not self.is_frozen:
            self._is_turn_due = True
            self._timeline.at(self._busy_until, self._on_turn_due)

    def _on_turn_due(self) -> None:
        self._is_turn_due = False
        if not self.is_frozen and not self.has_ended:
            self._run()

    def _set_alarm(self) -> None:
        at = max(self.clock.true_time_of(self._deadline), self._busy_until)
        # If an earlier alarm is pending, `_on_alarm` finds that the deadline has not come, and sets another alarm.
        if at < self._alarm:
            self._alarm = at
            self._timeline.at(at, self._on_alarm, at)

    def _on_alarm(self, alarm: float) -> None:
        """Run a turn if the deadline has come. An alarm that another alarm has replaced does nothing."""
        if alarm != self._alarm or self.has_ended:
            return
        self._alarm = inf
        if self._is_turn_due or self.is_frozen:
            return
        if self.clock.true_time_of(self._deadline) <= self._timeline.now:
            self._run()
        else:
            self._set_alarm()

    # -- Listener: called by the connections of clients

    def opened(self, wire: Wire) -> None:
        self.wires[wire.id] = wire
        self.deliver(Opened(wire.id, wire.address, is_operator=wire.is_operator))

    def received(self, wire: Wire, data: bytes) -> None:
        self.environment.trace.record(self._timeline.now, "to server", self.member, wire.id, data)
        if self._observer is not None:
            self._observer.on_received(wire.id, data)
        self.deliver_from_client(Received(wire.id, data))

    def closed(self, wire: Wire) -> None:
        self.wires.pop(wire.id, None)
        self.deliver_from_client(Closed(wire.id))
