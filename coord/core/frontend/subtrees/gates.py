"""Output that waits until an index of the log is stable.

Some subtrees promise that no client sees a change before certain members have it. An index is *stable* when these
members have the log up to that index. An `OutputBarrier` knows the stable index, and which output shows a later change.

A *gate* is a position in the output of one connection. The replies and events before the gate can be sent. All later
output waits until the gate's index is stable, so the client still receives its output in order. Other connections are
not affected.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final, Protocol

from coord.core.frontend.connection import Connection, Phase
from coord.core.frontend.operations import Operation

NO_GATE: Final = 0
"""An index that is always stable."""


class OutputBarrier(Protocol):
    """Decides which output must wait. Each method returns the index that must be stable first, or `NO_GATE`."""

    stable_index: int
    """Highest index that is known to be stable. It never decreases."""

    def gate_for_write(self, zxid: int) -> int:
        """Return the gate for the reply to the command that the machine has just applied."""

    def gate_for_event(self, path: str, zxid: int) -> int:
        """Return the gate for a watch event about a change of this znode."""

    def gate_for_read(self, operation: Operation, frame: bytes) -> int:
        """Return the gate for the reply to a read that was answered from the present state."""

    def gate_for_znode(self, path: str) -> int:
        """Return the gate for any output that shows the present state of a znode."""


@dataclass(slots=True)
class _Gate:
    index: int
    position: int
    """Number of the connection's frames before the gate."""
    turn: int
    """Value of `Gates.turn` when the gate was closed."""


class Gates:
    """The closed gates of all connections."""

    def __init__(self, barrier: OutputBarrier) -> None:
        self.barrier = barrier
        self.closed: dict[Connection, deque[_Gate]] = {}
        """Closed gates of each connection that has any. Their indexes and positions increase."""
        self.turn = 0
        """Number of the current turn. A connection gets at most one gate in a turn, with the highest index: the entries
        of one turn become stable at about the same time, and thousands of gates would take time."""
        self._opened_index = 0
        """The stable index at the last call of `open`. No further gate can open until the stable index is higher."""

    def close(self, connection: Connection, index: int) -> None:
        """Make all further output of a connection wait until `index` is stable.

        A read-only connection gets no gate, because the gate would not open without a quorum. Its reads of such
        subtrees are refused, so it can only receive events for watches that it has set again.
        """
        if index <= self.barrier.stable_index or connection.phase is Phase.READ_ONLY:
            return

        gates = self.closed.setdefault(connection, deque())
        position = len(connection.outbox.frames)
        if gates and (index <= gates[-1].index or gates[-1].turn == self.turn):
            # Reuse the last gate: it already waits long enough, or was closed in this turn (see `turn`).
            gates[-1].index = max(index, gates[-1].index)
        else:
            assert not gates or gates[-1].position <= position, "the positions of a connection's gates never decrease"
            gates.append(_Gate(index, position, self.turn))

    @property
    def may_open(self) -> bool:
        """Whether the stable index has advanced since the last call of `open`."""
        return self.barrier.stable_index > self._opened_index

    def open(self) -> list[Connection]:
        """Open the gates whose index is stable. Return the connections that may send more."""
        stable = self.barrier.stable_index
        assert stable > self._opened_index, "`open` is called only after the stable index has advanced"
        self._opened_index = stable
        opened = [connection for connection, gates in self.closed.items() if gates[0].index <= stable]
        for connection in opened:
            gates = self.closed[connection]
            while gates and gates[0].index <= stable:
                gates.popleft()
            if not gates:
                del self.closed[connection]
        return opened

    def pass_last_output(self, connection: Connection) -> None:
        """Move the newest frame of a connection's output in front of its closed gates."""
        gates = self.closed[connection]
        frames = connection.outbox.frames
        frames.insert(gates[0].position, frames.pop())
        for gate in gates:
            gate.position += 1

    def take_output(self, connection: Connection) -> bytes:
        """Remove and return the output before the first closed gate of a connection."""
        gates = self.closed[connection]
        frames = connection.outbox.frames

        assert gates[0].index > self.barrier.stable_index, "gates with a stable index are open"
        count = gates[0].position
        output = b"".join(frames[:count])
        del frames[:count]
        if count:
            for gate in gates:
                gate.position -= count
        return output

    def drop_output(self, connection: Connection) -> None:
        """Drop the gates of a closed connection, and the output behind them."""
        gates = self.closed.pop(connection, None)
        if gates is not None:
            del connection.outbox.frames[gates[0].position :]
