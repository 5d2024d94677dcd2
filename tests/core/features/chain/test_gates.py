"""A connection's output leaves in order, and each part only when its index is stable."""

import pytest

from coord.core.features.chain.backend import ChainBackend
from coord.core.frontend.subtrees.gates import Gates
from tests.core.users import connected
from tests.core.world import World


class Output:
    """The output of one connection, whose server takes no turns."""

    def __init__(self) -> None:
        world = World()
        self.connection = connected(world).connection
        self.backend = ChainBackend(world.leader.machine, world.leader.context.clock)
        self.gates = Gates(self.backend)

    def add(self, frame: bytes, index: int) -> None:
        self.gates.close(self.connection, index)
        self.connection.outbox.frames.append(frame)

    def take_when_stable(self, index: int) -> bytes:
        self.backend.mark_stable(index)
        self.gates.open()
        if self.connection in self.gates.closed:
            return self.gates.take_output(self.connection)
        return b"".join(self.connection.outbox.frames)


@pytest.fixture
def output() -> Output:
    return Output()


def test_gates_of_different_turns_open_one_by_one(output: Output) -> None:
    for frame, index in (b"a", 0), (b"b", 10), (b"c", 20), (b"d", 15), (b"e", 30):
        output.gates.turn += 1
        output.add(frame, index)

    assert [output.take_when_stable(index) for index in (9, 10, 19, 20, 30)] == [b"a", b"b", b"", b"cd", b"e"]


@pytest.mark.parametrize("indexes", [(10, 20), (20, 10)])
def test_output_of_one_turn_waits_for_its_highest_index(output: Output, indexes: tuple[int, int]) -> None:
    for frame, index in zip((b"a", b"b"), indexes, strict=True):
        output.add(frame, index)

    assert [output.take_when_stable(index) for index in (19, 20)] == [b"", b"ab"]


def test_closed_connection_keeps_only_the_output_before_its_first_gate(output: Output) -> None:
    for frame, index in (b"a", 0), (b"b", 10), (b"c", 20):
        output.gates.turn += 1
        output.add(frame, index)

    output.gates.drop_output(output.connection)

    assert output.connection.outbox.frames == [b"a"]


def test_late_report_does_not_lower_the_stable_index(output: Output) -> None:
    for index in 20, 10:
        output.backend.mark_stable(index)

    assert output.backend.stable_index == 20
