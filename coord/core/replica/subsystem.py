"""The interface of a subsystem: a feature that has timers, or that exchanges messages with other members.

Most subsystems work in the *background*. Their ticks run together, when one of them is due, and at least about once per
heartbeat, so turns with few requests, which are the most frequent turns, stay cheap. A background subsystem gets its
ticks only while it may read the state.

An *urgent* subsystem gets a tick in each turn, after the leader's proposals and before Raft sends them. It must
expect a state in which a command is partly applied. While its `is_idle` is true, it gets no tick.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from types import MappingProxyType
from typing import Any, Final, Protocol

from coord.core.frontend.turn.clock import TurnClock
from coord.core.raft import MemberId
from coord.core.replica.disk_requests import DiskRequest
from coord.core.replica.messages import PeerMessage, ReplicaMessage
from coord.core.status import ServerStatus

MIN_PAUSE: Final = 0.005
"""Shortest time between two ticks of the background subsystems, in seconds. Leases end later by up to this time."""

MAX_PAUSE: Final = 0.04
"""Seconds after which a turn runs the ticks of the background subsystems, although none of them is due."""

MessageHandlers = Mapping[type, Callable[[MemberId, Any], None]]
"""Functions that handle the messages of other members, by the type of the message: (sender, message). They may raise
`MalformedMessage`. Each type has a handler in only one subsystem."""

InputHandlers = Mapping[type, Callable[[Any], None]]
"""Functions that handle inputs from this member's own disk, by the type of the input."""


class Subsystem(Protocol):
    """A feature that takes part in the turns of a replica. It overrides only the attributes and methods that it
    needs."""

    is_urgent: bool = False
    """Whether the subsystem gets a tick in each turn, instead of working in the background."""

    is_idle: bool = False
    """Whether an urgent subsystem has no work until it handles a message or `on_progress`. It then gets no tick."""

    message_handlers: MessageHandlers = MappingProxyType({})
    input_handlers: InputHandlers = MappingProxyType({})

    def tick(self, now: float) -> None:
        """Do the work that is due."""
        return

    def next_deadline(self) -> float:
        """Return the time at which `tick` has work. A background subsystem is asked only after its tick. If it gets new
        work between ticks, it calls `Schedule.wake`."""
        return inf

    def on_progress(self) -> None:
        """React to entries that the machine has applied, or to a write that the disk has confirmed."""
        return

    def on_installed(self) -> None:
        """React to a snapshot of another member, which has replaced the machine's state."""
        return

    def report(self, status: ServerStatus) -> ServerStatus:
        """Return the member's status with this subsystem's part added."""
        return status


@dataclass(slots=True)
class Outbox:
    """The output of all subsystems. The replica takes it in each turn."""

    messages: list[tuple[MemberId, PeerMessage]] = field(default_factory=list)
    disk_work: list[DiskRequest] = field(default_factory=list)

    def send(self, to: MemberId, message: PeerMessage) -> None:
        """Send a message to another member. It is lost if the link is down."""
        self.messages.append((to, message))


class Schedule:
    """Decides when the background subsystems get their next ticks.

    A busy server has turns anyway, and runs the ticks in its first turn after `due_at`. An idle server sleeps through
    `due_at`, and wakes up only for `deadline`. The order is always `_min_pause_ends_at <= due_at <= deadline`.
    """

    def __init__(self, clock: TurnClock) -> None:
        self._clock = clock
        self.due_at = clock.now
        """`MAX_PAUSE` after the previous ticks, or `deadline` if that is earlier."""
        self.deadline = clock.now
        """The earliest wake-up that was requested through `wake`; inf if there is none."""
        self._min_pause_ends_at = clock.now
        """`MIN_PAUSE` after the previous ticks. Without this bound, a busy server would run the ticks in each turn."""

    def begin_pause(self) -> None:
        """Record that the ticks run in this turn."""
        now = self._clock.now
        self._min_pause_ends_at = now + MIN_PAUSE
        self.due_at = now + MAX_PAUSE
        self.deadline = inf

    def wake(self, at: float = -inf) -> None:
        """Run the ticks at the given time, but not before the shortest pause has ended."""
        self.deadline = min(self.deadline, max(at, self._min_pause_ends_at))
        self.due_at = min(self.due_at, self.deadline)

    def wake_now(self) -> None:
        """Run the ticks in the next turn, without a pause."""
        self._min_pause_ends_at = self.due_at = self.deadline = self._clock.now


class Subsystems:
    """All subsystems of a replica. They are called in the order in which they were given."""

    def __init__(self, subsystems: Sequence[Subsystem], schedule: Schedule) -> None:
        self._all = subsystems
        self._schedule = schedule
        self._urgent = [subsystem for subsystem in subsystems if subsystem.is_urgent]
        self._background = [subsystem for subsystem in subsystems if not subsystem.is_urgent]
        self._progress_listeners = [
            subsystem for subsystem in subsystems if type(subsystem).on_progress is not Subsystem.on_progress
        ]
        """The subsystems that override `on_progress`. Only these are called, because each write causes two calls on
        each member."""
        self._by_message = {
            message_type: subsystem for subsystem in subsystems for message_type in subsystem.message_handlers
        }

    def on_message(self, sender: MemberId, message: ReplicaMessage) -> None:
        """Give a message of another member to the subsystem that has the handler for its type."""
        subsystem = self._by_message[type(message)]
        if not subsystem.is_urgent:
            self._schedule.wake()
        subsystem.message_handlers[type(message)](sender, message)

    def on_input(self, item: object) -> None:
        """Give an input from the disk to each subsystem that has a handler for its type."""
        for subsystem in self._all:
            if type(item) in subsystem.input_handlers:
                subsystem.input_handlers[type(item)](item)

    def next_deadline(self) -> float:
        """Return the time at which a subsystem needs a turn."""
        deadline = self._schedule.deadline
        for subsystem in self._urgent:
            if not subsystem.is_idle:
                deadline = min(deadline, subsystem.next_deadline())
        return deadline

    def tick_background(self, now: float) -> None:
        assert now >= self._schedule.due_at, "the background subsystems get a tick only when the schedule says so"
        self._schedule.begin_pause()
        for subsystem in self._background:
            subsystem.tick(now)
            self._schedule.wake(subsystem.next_deadline())

    def tick_urgent(self, now: float) -> None:
        for subsystem in self._urgent:
            if not subsystem.is_idle:
                subsystem.tick(now)

    def on_progress(self, *, may_read: bool) -> None:
        """Call `Subsystem.on_progress`. Unless `may_read`, a command is partly applied, and only the urgent subsystems
        are called."""
        for subsystem in self._progress_listeners:
            if may_read or subsystem.is_urgent:
                subsystem.on_progress()

    def on_installed(self) -> None:
        for subsystem in self._all:
            subsystem.on_installed()

    def report(self, status: ServerStatus) -> ServerStatus:
        for subsystem in self._all:
            status = subsystem.report(status)
        return status
