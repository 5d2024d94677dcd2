"""Random sequences: compare the machine with a simple model and with another member, and send blocks repeatedly."""

from collections import defaultdict
from collections.abc import Iterable
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.core.raft.types import MemberId
from coord.core.state.log import commands
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Created, MultiDone, MultiFailed, Outcome
from coord.core.state.sessions.leases import Lease
from coord.core.state.znodes.acl import Acl
from coord.core.state.znodes.watches import Watches
from coord.core.state.znodes.znode import Znode
from coord_protocol.errors import Code
from coord_protocol.leases import (
    LeaseResponse,
)
from coord_protocol.records import EventType
from tests.core.state import make
from tests.core.state.invariants import check_invariants
from tests.core.state.model import Model
from tests.core.state.random_commands import OPEN, RandomCommands, encoded
from tests.core.state.world import HERE, SEQUENTIAL, batch_of, names_of, stat_of


class Member:
    """A machine with its watches, and the events and outcomes that its clients got."""

    def __init__(self) -> None:
        self.events: list[tuple[int, EventType, str, int]] = []
        self.watches = Watches(self._deliver)
        self.machine = Machine(self.watches)
        self.results: list[tuple[int, Any]] = []

    def hear(self, zxid: int, outcome: Outcome) -> None:
        # Converted at once, because the next command may change the state.
        self.results.append((zxid, as_result(outcome)))

    def _deliver(self, connection: int, event_type: int, path: str, zxid: int, acl: Acl) -> None:
        self.events.append((connection, EventType(event_type), path, zxid))


def as_result(outcome: Outcome) -> Any:
    """Return an outcome in the format of the model."""
    match outcome:
        case Code():
            return outcome
        case None:
            return ("done",)
        case Znode():
            return ("znode", tuple(stat_of(outcome)))
        case Created(path, znode):
            return ("created", path, tuple(stat_of(znode)))
        case Lease():
            return ("lease", outcome.id, outcome.ttl_ms, outcome.epoch)
        case LeaseResponse():
            return ("contender", outcome.contender, outcome.token, outcome.version, outcome.session_id)
        case MultiFailed(position, code, count):
            return ("failed", position, code, count)
        case MultiDone(results):
            return ("multi", [as_result(result) for _, result in results])


def by_connection(events: Iterable[tuple[int, Any, str, int]]) -> dict[int, list[tuple[Any, ...]]]:
    """Group events by connection. Their order matters only within a connection."""
    ordered = defaultdict(list)
    for connection, *event in events:
        ordered[connection].append(tuple(event))
    return dict(ordered)


def assert_same_state(machine: Machine, model: Model) -> None:
    state = model.state
    assert set(machine.znodes) == set(state.vertices)
    for path, znode in machine.znodes.items():
        vertex = state.vertices[path]
        if path != "/zookeeper/ext":
            assert tuple(stat_of(znode)) == model.stat(path)
            assert znode.data == vertex.data
        assert list(znode.acl) == vertex.acl
        assert names_of(znode) == model.children(path)
    assert set(machine.leases.table) == set(state.leases)
    for lease_id, lease in machine.leases.table.items():
        expected = state.leases[lease_id]
        assert (lease.ttl_ms, lease.deadline_ms, lease.epoch) == (expected.ttl, expected.deadline, expected.epoch)
        assert lease.znodes_in_order() == expected.znodes
        assert list(lease.identities) == expected.identities


@pytest.mark.ci
@settings(max_examples=50)
@given(random=st.randoms(use_true_random=True), length=st.integers(1, 80))
def test_machine_matches_model(random: Random, length: int) -> None:
    """Compare outcomes, state and events with the model after each entry batch of a random sequence.

    A second member, without watches and clients, applies the same entry batches and must have the same digest.
    """
    here, there, model = Member(), Machine(Watches(lambda *event: None)), Model()
    source = RandomCommands(random, model)
    clock, seq, first = 1_000, 1, 1

    for _ in range(length):
        if not random.randrange(2):
            kind, connection, path = source.watch()
            getattr(here.watches, f"add_{kind}")(connection, path)
            if (kind, connection, path) not in model.state.watches:
                model.state.watches.append((kind, connection, path))
        clock += random.choice([0, 0, 0, 100, 400])
        batch = [source.command() for _ in range(random.randrange(1, 4))]
        block = commands.block(*HERE, seq, [encoded(command) for command in batch])
        run = batch_of(first, len(batch), clock, 10 * clock, [block])

        here.results.clear()
        here.machine.apply(run, HERE, here.hear)
        there.apply(run, Origin(MemberId(2), 1), lambda zxid, outcome: None)
        model.begin_batch(first, clock, 10 * clock)
        expected = [(first + i, model.do(first + i, command)) for i, command in enumerate(batch)]

        assert here.results == expected
        check_invariants(here.machine)
        assert_same_state(here.machine, model)
        assert by_connection(here.events) == by_connection(model.state.events)
        assert here.machine.digest() == there.digest()
        seq += len(batch)
        first += len(batch)


def create(member: int, seq: int) -> bytes:
    """Return a command whose effect shows its sender, its number, and the order in which all commands were applied."""
    return make.create(1, 1, f"/{member}-{seq}-", b"", OPEN, SEQUENTIAL)


@pytest.mark.ci
@settings(max_examples=200)
@given(
    total=st.integers(2, 20),
    schedule=st.lists(st.tuples(st.integers(1, 2), st.integers(0, 19), st.integers(1, 6)), max_size=40),
)
def test_resent_blocks_are_applied_once(total: int, schedule: list[tuple[int, int, int]]) -> None:
    """Two members send parts of their commands early, late or repeatedly, and finally all of them.

    Each command must be applied once, in the order of its member, and member 1 must get each of its outcomes once.
    """
    machine = Machine(Watches(lambda *event: None))
    reported: list[str] = []

    def hear(zxid: int, outcome: Outcome) -> None:
        if isinstance(outcome, Created):
            reported.append(outcome.path)

    def send(member: int, first_seq: int, count: int) -> None:
        batch = [create(member, seq) for seq in range(first_seq, first_seq + count)]
        block = commands.block(member, 1, first_seq, batch)
        machine.apply(batch_of(machine.applied_index + 1, count, 0, 0, [block]), Origin(MemberId(1), 1), hear)

    opening = commands.block(9, 1, 1, [make.create_session(60_000, "10.0.0.1")])
    machine.apply(batch_of(1, 1, 0, 0, [opening]), Origin(MemberId(1), 1), hear)
    for member, start, count in schedule:
        first_seq = 1 + start % total
        send(member, first_seq, min(count, total + 1 - first_seq))
    for member in (1, 2):
        send(member, 1, total)

    created = sorted(
        (path for path in machine.znodes if path[1:2] in ("1", "2")),
        key=lambda path: machine.znodes[path].czxid,
    )
    for member in (1, 2):
        mine = [path.split("-")[1] for path in created if path.startswith(f"/{member}")]
        assert mine == [str(seq) for seq in range(1, total + 1)]
    assert reported == [path for path in created if path.startswith("/1")]
