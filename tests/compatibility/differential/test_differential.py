"""Some seeds of the differential tests for `.ci/run`, and unit tests of its parts."""

from collections import deque
from collections.abc import Iterator, Sequence

import pytest

from coord_protocol.errors import Code
from coord_protocol.frames import PING_XID, REPLY_HEADER
from coord_protocol.requests import ANY_VERSION, DeleteRequest, OpCode
from tests.compatibility.differential import servers
from tests.compatibility.differential.arena import Arena
from tests.compatibility.differential.compare import compare
from tests.compatibility.differential.draw import draw
from tests.compatibility.differential.known import AVOIDED, KNOWN, MASKED
from tests.compatibility.differential.play import Line, Waiting, take_pipelined_ping
from tests.compatibility.differential.shrink import shrink
from tests.compatibility.differential.steps import Ask, Connect, Drop, Step, line_of, read

SEEDS = range(30)
STEPS = 100

WRITE = Waiting(step=1, opcode=OpCode.DELETE, xid=1)
PIPELINED_PING = Waiting(step=2, opcode=OpCode.PING, xid=2, is_pipelined_ping=True)
PING_REPLY = REPLY_HEADER.pack(PING_XID, 0, Code.OK)


@pytest.fixture(scope="module")
def arena(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Arena]:
    directory = tmp_path_factory.mktemp("differential")
    with servers.zookeeper(directory) as zookeeper, servers.coord(directory) as coord:
        yield Arena(zookeeper, coord)


@pytest.mark.needs("zookeeper")
@pytest.mark.e2e
@pytest.mark.parametrize("seed", SEEDS)
def test_zookeeper_and_coord_answer_the_same(arena: Arena, seed: int) -> None:
    report, _ = arena.report(seed, STEPS)

    assert report == "", report


@pytest.mark.needs("zookeeper")
@pytest.mark.e2e
def test_ping_that_overtakes_a_write_is_no_difference(arena: Arena) -> None:
    write = Ask(0, OpCode.DELETE, DeleteRequest("~/a", ANY_VERSION), flows=True)
    steps: list[Step] = [Connect(0), *[write, Ask(0, OpCode.PING)] * 5]

    assert arena.contest(steps).difference is None


def test_early_reply_to_a_ping_is_taken_once_and_leaves_the_other_requests_waiting() -> None:
    waiting = deque([WRITE, PIPELINED_PING])

    assert take_pipelined_ping(waiting, PING_REPLY)
    assert not take_pipelined_ping(waiting, PING_REPLY)
    assert list(waiting) == [WRITE]


@pytest.mark.parametrize(
    ("waiting", "answer"),
    [
        pytest.param([WRITE, PIPELINED_PING], REPLY_HEADER.pack(WRITE.xid, 0, Code.OK), id="another reply"),
        pytest.param([WRITE._replace(xid=PING_XID), PIPELINED_PING], PING_REPLY, id="another reply with that xid"),
        pytest.param([PIPELINED_PING], REPLY_HEADER.pack(PING_XID, 0, Code.NO_AUTH), id="an error"),
        pytest.param([PIPELINED_PING], PING_REPLY + b"body", id="a body"),
        pytest.param([PIPELINED_PING._replace(is_pipelined_ping=False)], PING_REPLY, id="a single ping"),
    ],
)
def test_rule_for_pings_hides_no_other_reply(waiting: list[Waiting], answer: bytes) -> None:
    assert not take_pipelined_ping(deque(waiting), answer)


def test_seed_always_draws_same_steps() -> None:
    assert draw(7, 50) == draw(7, 50)
    assert draw(7, 50) != draw(8, 50)


@pytest.mark.ci
def test_printed_steps_can_be_read_back() -> None:
    """The lines that a failure prints are enough to reproduce it."""
    steps = [step for seed in range(20) for step in draw(seed, 100)]

    assert read(map(line_of, steps)) == steps


def test_shrink_keeps_only_needed_steps() -> None:
    steps: list[Step] = [Drop(client) for client in range(40)]

    def differs(trial: Sequence[Step]) -> int | None:
        return len(trial) - 1 if {Drop(3), Drop(17)} <= set(trial) else None

    assert shrink(steps, differs) == [Drop(3), Drop(17)]


def test_missing_answer_is_a_difference() -> None:
    steps: list[Step] = [Connect(0), Ask(0, OpCode.DELETE, DeleteRequest("~/a", -1))]

    comparison = compare(steps, {0: [Line(0, "new"), Line(1, "ok")]}, {0: [Line(0, "new")]})

    assert comparison.difference is not None
    assert comparison.difference.description(steps) == (
        "step 1, client 0: Ask(0, OpCode.DELETE, DeleteRequest(path='~/a', version=-1))\n"
        "  ZooKeeper: ok\n"
        "  coord:     nothing more"
    )


def test_every_known_difference_has_a_reason() -> None:
    names = [known.name for known in KNOWN]

    assert len(set(names)) == len(names)
    assert all([*(known.reason for known in KNOWN), *MASKED.values(), *AVOIDED.values()])
