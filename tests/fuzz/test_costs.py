"""The cost of a command does not depend on what other clients have stored (`tests.fuzz.costs`)."""

from collections.abc import Callable, Sized
from typing import Any, NamedTuple

import pytest

from coord.core.frontend import connections
from coord.core.frontend.events import LimitReached
from coord.core.frontend.subtrees.view import TreeView
from coord.core.raft.types import Index
from coord.core.state.log import commands
from coord.core.state.sessions.leases import Leases
from coord.core.state.subtrees.policies import Policies
from coord.core.state.znodes.tree import Tree
from coord_protocol.policies import SubtreeConsistency
from coord_protocol.requests import AddWatchMode, AddWatchRequest, OpCode
from tests.core.state import make
from tests.fuzz.costs.growth import EXEMPTIONS, check_random_costs, find_growth, probes_for
from tests.fuzz.costs.probed_server import OWN, ProbedServer
from tests.fuzz.costs.probes import PROBES
from tests.fuzz.costs.states import COMBINED, STATES

HUGE = 80_000
"""Size of a state in the slow tier, where a scan is also found if it is a small part of a command's work."""


@pytest.mark.ci
def test_every_opcode_and_kind_of_command_is_measured() -> None:
    """A new request or command needs a probe in `tests/fuzz/costs/probes.py`."""
    server = ProbedServer()
    kinds: set[type] = set()
    has_numbered = False

    for probe in PROBES.values():
        before = Index(server.machine.applied_index)
        probe(server)
        if server.machine.applied_index == before:
            continue
        for batch in server.replica.raft.log.following(before, 1 << 30):
            for command in commands.decode_commands(batch):
                body = commands.body_of(command)
                kinds.update(map(type, (body, *commands.decode_operations(body))))
                has_numbered |= command.numbers is not None

    assert server.opcodes == set(OpCode)
    assert kinds == set(commands.KINDS.values())
    assert has_numbered


def test_exemptions_name_probes_and_states() -> None:
    for exemption in EXEMPTIONS:
        assert exemption.probe in PROBES
        assert set(exemption.states) <= STATES.keys()


@pytest.mark.ci
def test_no_cost_grows_beside_many_kinds_of_state() -> None:
    assert find_growth(COMBINED, probes_for(COMBINED)) == {}


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
def test_no_cost_grows_with_one_kind_of_state(state: str) -> None:
    assert find_growth([state], probes_for([state]), HUGE) == {}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 6))
def test_no_cost_grows_with_random_states(seed: int) -> None:
    """`python -m tests.fuzz --costs` runs more seeds."""
    assert check_random_costs(seed) > len(OpCode)


def _scan_policies(policies: Policies, subtree: str, *_: object) -> object:
    below = f"{subtree}/"
    return any(
        reads is SubtreeConsistency.LINEARIZABLE and path.startswith(below) for path, reads in policies.reads.items()
    )


def _copy_siblings(tree: Tree, path: str, parent_path: str, *_: object) -> Sized:
    return list(tree.znodes[parent_path].children or ())


def _find_earliest(leases: Leases, *_: object) -> int:
    return min(leases.table)


def _copy_paths(view: TreeView, *_: object) -> Sized:
    return list(view._machine.znodes)


class Planted(NamedTuple):
    """A scan before each call of a method, and the probe that must find it beside `size` items of a state."""

    owner: type
    method: str
    scan: Callable[..., object]
    state: str
    size: int
    probe: str


_IN_POLICY = Planted(Policies, "find_conflict", _scan_policies, "policies reads=any", 2000, "switches of a policy")
_IN_UNDO = Planted(Tree, "undo_add", _copy_siblings, "children", HUGE, "undone multi of creates and deletes")


@pytest.mark.ci
@pytest.mark.parametrize(
    "planted",
    [
        Planted(TreeView, "find", _copy_paths, "deep paths", 10_000, "exists"),
        pytest.param(_IN_POLICY, marks=pytest.mark.ci),
        pytest.param(_IN_UNDO, marks=pytest.mark.slow),
        pytest.param(Planted(Leases, "remove", _find_earliest, "leases", HUGE, "sessions"), marks=pytest.mark.slow),
    ],
    ids=lambda planted: planted.probe,
)
def test_planted_scan_is_found(monkeypatch: pytest.MonkeyPatch, planted: Planted) -> None:
    owner, method, scan, state, size, probe = planted
    original = getattr(owner, method)

    def with_scan(*arguments: Any) -> Any:
        scan(*arguments)
        return original(*arguments)

    def slowed(server: ProbedServer) -> None:
        with monkeypatch.context() as patch:  # only now: building the state with the scan would take quadratic time
            patch.setattr(owner, method, with_scan)
            PROBES[probe](server)

    assert find_growth([state], {probe: slowed, "sync": PROBES["sync"]}, size).keys() == {probe}


def test_watchers_cannot_multiply_the_cost_of_a_multi(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "MAX_EVENTS", 100)
    server = ProbedServer()
    watchers, idle = [server.connect(), server.connect()], server.connect()
    for client in watchers:
        client.ask(OpCode.ADD_WATCH, AddWatchRequest(OWN, AddWatchMode.PERSISTENT))
    write = OpCode.SET_DATA, server.own.set_data(OWN, b"")

    server.apply([make.multi(*server.own.ids, [write] * 50)])
    server.apply([make.multi(*server.own.ids, [write] * 50)])
    assert not any(client.is_closed for client in watchers)
    server.apply([make.multi(*server.own.ids, [write] * 1000)])

    assert all(client.is_closed and len(client.frames) <= 150 for client in watchers)
    assert not idle.is_closed


def test_watchers_without_permission_cannot_multiply_the_cost_of_a_multi(monkeypatch: pytest.MonkeyPatch) -> None:
    """They get no events, so no limit on their output would end them."""
    monkeypatch.setattr(connections, "MAX_WITHHELD", 100)
    server = ProbedServer()
    server.apply([make.set_acl(*server.own.ids, OWN, [(31, "ip", "10.1.2.3")], -1)])
    reader, stranger = server.connect(), server.world.client(address="10.6.6.6")
    stranger.connect()
    for client in reader, stranger:
        client.ask(OpCode.ADD_WATCH, AddWatchRequest("/", AddWatchMode.PERSISTENT_RECURSIVE))
    write = OpCode.SET_DATA, server.own.set_data(OWN, b"")

    server.apply([make.multi(*server.own.ids, [write] * 100)])
    server.apply([make.multi(*server.own.ids, [write] * 100)])
    assert not stranger.is_closed
    server.apply([make.multi(*server.own.ids, [write] * 101)])

    assert stranger.is_closed
    assert not stranger.frames
    assert len(reader.frames) == 301
    assert [event.address for event in server.world.events if isinstance(event, LimitReached)] == ["10.6.6.6"]
