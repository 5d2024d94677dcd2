"""Client operations and their answers, and checks of their consistency.

There are three checks, from the strictest to the loosest:

    linearizable   writes, chain reads and reads after a `sync`, of each key: one order that respects real time
    sequential     all reads of a session: they never go back in time, and include the session's own writes
    global         one version of a znode has the same value for all readers, at all times

The last two are checked as the answers arrive, the first at the end of the run.
"""

from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from math import inf

from coord.testing.sim.violation import Violation
from tests.sim.consistency.linearizability import MAX_STEPS, Operation, State, Undecided, is_linearizable

NO_NODE, BAD_VERSION, NODE_EXISTS = -101, -103, -110


class Register:
    """A znode, modelled as a register with versions. The state is None, or (version, value).

    Calls: ("create", value) ("write", value) ("cas", version, value) ("delete", version) ("read",) ("exists",).

    Results: ("ok", version) with the new version, ("gone",) for a delete, ("is", version, value) for a read,
    ("present",) for an existence test, ("refused", code).
    """

    def __init__(self, znode: Znode = None) -> None:
        self.initial: State = (znode,)

    def apply(self, state: State, operation: Operation) -> State | None:
        assert isinstance(state, tuple)
        expected, following = _answer(state[0], operation.call)
        if operation.result is not None and operation.result != expected:
            return None
        return (following,)


Znode = tuple[int, Hashable] | None


def _answer(znode: Znode, call: tuple[Hashable, ...]) -> tuple[tuple[Hashable, ...], Znode]:
    match call:
        case ("create", value):
            if znode is not None:
                return ("refused", NODE_EXISTS), znode
            return ("ok", 0), (0, value)
        case _ if znode is None:
            return ("refused", NO_NODE), None
        case ("read",):
            return ("is", *znode), znode
        case ("exists",):
            return ("present",), znode
        case ("write", value):
            return ("ok", znode[0] + 1), (znode[0] + 1, value)
        case ("cas", version, value):
            if version != znode[0]:
                return ("refused", BAD_VERSION), znode
            return ("ok", znode[0] + 1), (znode[0] + 1, value)
        case ("delete", version):
            if version not in (-1, znode[0]):
                return ("refused", BAD_VERSION), znode
            return ("gone",), None
        case _:
            raise AssertionError(f"no such call on a register: {call}")


@dataclass(slots=True)
class Pending:
    """An operation that was sent. `OperationHistory` turns it into an `Operation` when its outcome is known."""

    client: int
    key: str
    invoked: float
    call: tuple[Hashable, ...]
    is_open: bool = True


@dataclass(slots=True)
class OperationHistory:
    """Linearizable operations by key."""

    operations: dict[str, list[Operation]] = field(default_factory=dict)
    initial: dict[str, Znode] = field(default_factory=dict)
    """State of the keys that exist at the beginning, as in a recovered cluster."""

    def invoke(self, client: int, key: str, now: float, *call: Hashable) -> Pending:
        return Pending(client, key, now, call)

    def answer(self, pending: Pending, now: float, *result: Hashable) -> None:
        self._close(pending, now, result)

    def lose(self, pending: Pending) -> None:
        """Record that no answer will arrive. The operation may have been applied, or may still be. A lost read is
        dropped."""
        if pending.call[0] in ("read", "exists"):
            self.forget(pending)
        else:
            self._close(pending, inf, None)

    def forget(self, pending: Pending) -> None:
        """Drop an operation that was certainly not applied, and whose answer does not depend on the key (the session
        had expired)."""
        assert pending.is_open, "an operation has one outcome"
        pending.is_open = False

    def _close(self, pending: Pending, now: float, result: tuple[Hashable, ...] | None) -> None:
        self.forget(pending)
        operation = Operation(pending.client, pending.invoked, now, pending.call, result)
        self.operations.setdefault(pending.key, []).append(operation)

    def judge(self, max_steps: int = MAX_STEPS) -> Iterator[str]:
        """Check all keys. Yields the keys that could not be decided, and raises `Violation` for a key that is
        inconsistent."""
        for key, operations in self.operations.items():
            try:
                right = is_linearizable(operations, Register(self.initial.get(key)), max_steps)
            except Undecided:
                yield key
                continue
            if not right:
                raise Violation("linearizability", f"{key}: no order explains\n{_table(operations)}")


def _table(operations: list[Operation]) -> str:
    rows = sorted(operations, key=lambda operation: operation.invoked)
    return "\n".join(
        f"  {row.invoked:10.6f}..{row.returned:10.6f} client {row.client}: {row.call} -> {row.result}" for row in rows
    )
