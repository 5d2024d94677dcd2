"""Admits the commands of clients to the log, so that a flood delays other clients only by a bounded amount of work.

All members apply the log in its order, so a request waits for all work that was admitted before it. A server therefore
admits commands only while the *work* of its unapplied commands is within a window. Work is counted in bytes: the length
of a command, plus `SLOT_BYTES` for each of its operations. The last admitted command may exceed the window.

While the window is full, commands wait in their connections, and enter by weighted fair queueing (Demers, Keshav and
Shenker, 1989). Each waiting connection gets the same share of work, so the command of a client that writes little, such
as the release of a lock, is admitted first. The keep-alives of sessions and handshakes do not pass this queue.
"""

from collections import deque
from heapq import heappop, heappush
from typing import NamedTuple

from coord.core.frontend.connection import Connection, HeldCommand, Slot
from coord.core.frontend.inputs import ConnectionId
from coord.core.frontend.turn.command_queue import CommandQueue
from coord.core.state.machine import OnOutcome


class _Admitted(NamedTuple):
    """The commands that one turn has admitted."""

    last: int
    """Number of the turn's last command. When that command is applied, the window has room for `work` again."""
    work: int


class FairQueue:
    """The window of one server, and the connections whose commands wait for it."""

    def __init__(self, command_queue: CommandQueue, window: int) -> None:
        self._command_queue = command_queue
        self._free_window = window
        """Work that may still be admitted; negative if the last command has exceeded the window."""
        self._turn_work = 0
        """Work that was admitted in this turn."""
        self._unapplied: deque[_Admitted] = deque()
        self._waiting: list[tuple[float, ConnectionId, Connection]] = []
        """Heap of the connections with waiting commands, by their rank (`RequestQueue.virtual_finish`)."""
        self._virtual_time = 0.0
        """Work that each waiting connection has been due so far, as its equal share. A connection that begins to wait
        gets at least this rank, so it cannot save up a share while it is idle."""

    def try_admit(self, command: bytes, receiver: Slot | OnOutcome, work: int) -> bool:
        """Add a command to the command queue, unless the window is full or other commands wait."""
        if self._turn_work >= self._free_window or self._waiting:
            return False
        self._turn_work += work
        self._command_queue.add(command, receiver)
        return True

    def add(self, connection: Connection, command: HeldCommand) -> None:
        """Let a command wait behind the waiting commands of its connection. `admit` may admit it in this turn."""
        connection.queue.waiting.append(command)
        if len(connection.queue.waiting) == 1:
            self._schedule(connection)

    @property
    def can_admit(self) -> bool:
        """Whether `admit` may find room for a waiting command."""
        return bool(self._waiting) and (self._free_window > 0 or self._unapplied[0].last <= self._command_queue.applied)

    def admit(self) -> None:
        """Admit waiting commands, as far as the window has room. Call this once in a turn, after its requests."""
        queue = self._command_queue
        unapplied = self._unapplied
        waiting = self._waiting

        # Applied commands free their part of the window.
        while unapplied and unapplied[0].last <= queue.applied:
            self._free_window += unapplied.popleft().work

        # Admit one command at a time, from the connection with the lowest rank.
        while waiting and self._turn_work < self._free_window:
            _, _, connection = heappop(waiting)
            if commands := connection.queue.waiting:  # a closed connection has no commands
                command, receiver, work = commands.popleft()
                queue.add(command, receiver)
                self._turn_work += work
                self._virtual_time += work / (len(waiting) + 1)
                if commands:
                    self._schedule(connection)

        # Charge this turn's work to the window, including the work from `try_admit`.
        if self._turn_work:
            unapplied.append(_Admitted(queue.last_number, self._turn_work))
            self._free_window -= self._turn_work
            self._turn_work = 0

    def _schedule(self, connection: Connection) -> None:
        """Put a connection on the heap, ranked by the virtual time at which its next command would finish."""
        queue = connection.queue
        queue.virtual_finish = max(queue.virtual_finish, self._virtual_time) + queue.waiting[0].work
        heappush(self._waiting, (queue.virtual_finish, connection.id, connection))
