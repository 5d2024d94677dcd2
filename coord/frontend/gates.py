"""Output that waits until an index of the log is stable (`coord.backends.chain`).

A *gate* is a position in the output of one connection. The replies and events before the gate can be sent. All later
ones wait until the gate's index is stable, so the client still receives its output in order. Other connections are not
affected.
"""

from collections import deque
from dataclasses import dataclass

from coord.frontend.connection import Connection, Phase


@dataclass(slots=True)
class _Gate:
    index: int
    position: int
    """Number of the items of `Connection.out` before the gate."""
    turn: int
    """`Gates.turn` when the gate was closed."""


class Gates:
    def __init__(self) -> None:
        self.stable = 0
        """Highest index that is known to be stable. Never decreases."""
        self.closed: dict[Connection, deque[_Gate]] = {}
        """Closed gates of each connection that has any. Their indexes and positions increase."""
        self.turn = 0
        """Increases with each turn. A connection gets at most one gate in a turn, with the highest index: the entries
        of one turn become stable at about the same time, and thousands of gates would take time."""

    def close(self, connection: Connection, index: int) -> None:
        """Make all further output of a connection wait until `index` is stable.

        A read-only connection gets no gate: without a quorum, the gate would not open. Its reads of chain znodes are
        refused, so it can only receive events for watches that it has set again.
        """
        if index <= self.stable or connection.phase is Phase.READ_ONLY:
            return
        gates = self.closed.setdefault(connection, deque())
        if gates and (index <= gates[-1].index or gates[-1].turn == self.turn):
            gates[-1].index = max(index, gates[-1].index)
        else:
            assert not gates or gates[-1].position <= len(connection.out), "output behind a gate is not sent"
            gates.append(_Gate(index, len(connection.out), self.turn))

    def open(self, stable: int) -> list[Connection]:
        """Open the gates up to a new stable index. Return the connections that may send more."""
        assert stable > self.stable, "the stable index only increases"
        self.stable = stable
        opened = [connection for connection, gates in self.closed.items() if gates[0].index <= stable]
        for connection in opened:
            gates = self.closed[connection]
            while gates and gates[0].index <= stable:
                gates.popleft()
            if not gates:
                del self.closed[connection]
        return opened

    def index_for(self, connection: Connection) -> int:
        """Return the index that the next output of a connection waits for; 0 if it does not wait."""
        gates = self.closed.get(connection)
        return gates[-1].index if gates else 0

    def pass_last_output(self, connection: Connection) -> None:
        """Move the newest item of a connection's output in front of its closed gates."""
        gates = self.closed[connection]
        connection.out.insert(gates[0].position, connection.out.pop())
        for gate in gates:
            gate.position += 1

    def take_output(self, connection: Connection) -> bytes:
        """Remove and return the output before the first closed gate of a connection."""
        gates = self.closed[connection]
        assert gates[0].index > self.stable, "gates with a stable index are open"
        count = gates[0].position
        output = b"".join(connection.out[:count])
        del connection.out[:count]
        if count:
            for gate in gates:
                gate.position -= count
        return output

    def drop_output(self, connection: Connection) -> None:
        """Drop the gates of a closed connection, and the output behind them."""
        gates = self.closed.pop(connection, None)
        if gates is not None:
            del connection.out[gates[0].position :]
