"""A member that has loaded a snapshot behaves like a member that has applied the log.

The digest cannot show this, because it ignores the order of each table, and all values that are derived from the state.
"""

from collections import Counter
from random import Random
from typing import Any, Final

import msgspec
import pytest
from msgspec.structs import replace

from coord.core.frontend.handlers.items import list_items
from coord.core.frontend.inputs import ConnectionId
from coord.core.frontend.pages import Page
from coord.core.frontend.request import Caller
from coord.core.state import snapshots
from coord.core.state.history.changes import Position
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Claimed, Outcome, Recalled
from coord.core.state.sessions.leases import EndReason, Lease
from coord.core.state.sessions.reply_bodies import body_of
from coord.core.state.znodes.acl import SUPER
from coord.core.state.znodes.applications import record_of
from coord_protocol.errors import Code
from coord_protocol.extensions.history import DeletionReason
from coord_protocol.paths import SEQUENCE_DIGITS, parent_of
from coord_protocol.queues import ItemPosition, ListedState, ListItemsRequest, item_prefix
from coord_protocol.records import EventType
from tests.core.state import make
from tests.core.state.mixed_commands import OPERATOR, QUEUES, SETUP, MixedCommands
from tests.core.state.world import PIECE_ROWS, SEQUENTIAL, Client, MachineWorld

CALLER: Final = Caller(ConnectionId(1), "10.0.0.1", is_operator=True, identities=(SUPER,))


def started() -> MachineWorld:
    world = MachineWorld()
    world.apply(*SETUP)
    world.watches.add_recursive(1, "/")
    return world


def history_after(machine: Machine, zxid: int) -> list[Any]:
    changes = [
        segment.change(index)
        for segment in machine.history.segments
        for index in range(segment.index_of(Position(zxid)), len(segment.rows))
    ]
    return [(replace(change, access=None), change.acl, change.ancestor_acls) for change in changes]


def reply_for(machine: Machine, outcome: Outcome) -> object:
    match outcome:
        case Code.QUOTA_EXCEEDED:
            return outcome, machine.tree.refusal
        case Code() | Claimed() | Recalled():
            return outcome
        case Lease():
            return outcome.info(machine.clock_ms)
        case _:
            return body_of(outcome)


def items_of(machine: Machine, queue: str, state: ListedState) -> Any:
    return list_items(machine, CALLER, ListItemsRequest(queue, state, ItemPosition(0, 0, 0, ""), 1000))


def listings_of(machine: Machine) -> dict[str, object]:
    """Return the replies to the reads that use an index."""
    quotas, policies = machine.indexes.quotas, machine.indexes.policies
    assert quotas is not None
    assert policies is not None
    return {
        "leases": Page(machine, CALLER).leases("", 0, with_znodes=True),
        "items": [items_of(machine, queue, state) for queue in QUEUES for state in ListedState],
        "quotas": {subtree: quotas.measure_use(subtree) for subtree in quotas.limits},
        "policies": sorted(policies.first(len(machine.znodes))),
        "sizes": {path: machine.tree.descendants(path) for path in machine.znodes},
        "memory": machine.state_bytes,
        "digest": machine.digest(),
    }


def wait_for_locks(machine: Machine) -> None:
    """Let a connection wait for the grant of each contender, as clients do again after a reconnect."""
    contenders = machine.indexes.contenders
    for lease in machine.leases.table.values():
        for path in lease.znodes:
            contender = contenders.find(lease.id, path[:-SEQUENCE_DIGITS])
            if contender is not None and not contenders.is_holder(contender):
                contenders.wait(contender, connection=2)


def effects_of(world: MachineWorld, commands: list[bytes], elapsed_ms: int) -> dict[str, list[Any]]:
    """Apply an entry batch, and return all that clients and operators learn of it."""
    machine, before = world.machine, world.zxid
    replies: list[object] = []
    wait_for_locks(machine)
    world.clock_ms += elapsed_ms
    world.time_ms += elapsed_ms
    for _ in world.steps(*commands, on_outcome=lambda _, outcome: replies.append(reply_for(machine, outcome))):
        pass
    return {
        "replies": replies,
        "zxids and ACLs of events": list(zip(world.event_zxids, world.event_acls, strict=True)),
        "events": world.take_events(),
        "history": history_after(machine, before),
        "ended": [(ended.how, ended.lease.id, ended.first_deleted) for ended in machine.ended],
    }


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.ci) for seed in range(1, 10))])
def test_random_commands_have_the_same_effects(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The second member restarts from its own snapshot again and again, so each of its tables has a mixed order."""
    monkeypatch.setattr(snapshots, "MAX_PARENTS", PIECE_ROWS)
    monkeypatch.setattr(snapshots, "MAX_INDEXED_ITEMS", PIECE_ROWS)
    random, applied, loaded = Random(seed), started(), started()
    source = MixedCommands(random, applied.machine)
    pieces, seen = Counter[int](), set[object]()
    most_revoked = 0

    for number in range(1, 301):
        commands = [source.command() for _ in range(random.randint(1, 5))]
        elapsed_ms = random.choice([0, 0, 10, 200])
        effects = effects_of(applied, commands, elapsed_ms)
        assert effects_of(loaded, commands, elapsed_ms) == effects, f"entry batch {number}"

        seen.update(event_type for _, event_type, _ in effects["events"])
        seen.update(DeletionReason(change.reason).name for change, _, _ in effects["history"])
        seen.update(map(type, effects["replies"]))
        most_revoked = max(most_revoked, sum(how is EndReason.REVOKED for how, _, _ in effects["ended"]))
        if number % 20 == 0:
            assert listings_of(loaded.machine) == listings_of(applied.machine)
            pieces |= Counter(msgspec.msgpack.decode(piece)[0] for piece in loaded.restart_from_snapshot())
            assert listings_of(loaded.machine) == listings_of(applied.machine)

    assert pieces[snapshots.LEASES] > 2
    assert pieces[snapshots.ZNODES] > 2
    assert most_revoked > PIECE_ROWS, "a rekey has ended the leases of several pieces"
    assert seen >= {EventType.LOCK_GRANTED, Claimed, Recalled, "RELEASED", "SESSION_CLOSED", "EXPIRED"}


@pytest.mark.parametrize("restarts", [0, 1, 2])
def test_rekey_ends_the_leases_in_the_order_of_their_ids(restarts: int) -> None:
    """A watch that fails over continues at a position within the transaction."""
    world = started()
    (session,) = world.apply(make.create_session(9_000, "10.0.0.1", identity=("x509", "CN=coord-app:shop.0")))
    assert isinstance(session, Lease)
    application = Client(world, session.id, session.epoch)
    contenders = [application.lease(f"/shop/{number}").contender for number in range(3 * PIECE_ROWS)]
    for _ in range(restarts):
        world.restart_from_snapshot()
    world.take_events()

    Client(world, OPERATOR, OPERATOR).set_data(record_of("shop"), b"CN=coord-app:shop.1")

    recorded = [change.path for change, _, _ in history_after(world.machine, world.zxid - 1)]
    assert recorded == [record_of("shop"), *contenders]
    assert [path for _, _, path in world.take_events()] == recorded


def test_item_with_further_children_is_listed_with_its_holder() -> None:
    world = started()
    client = world.session()
    client.create(f"{QUEUES[0]}/{item_prefix(1)}", mode=SEQUENTIAL)
    claimed = client.claim(QUEUES[0], "worker")
    assert isinstance(claimed, Claimed)
    for name in "ab":
        client.create(f"{parent_of(claimed.path)}/{name}")

    world.restart_from_snapshot()

    assert [item.holder for item in items_of(world.machine, QUEUES[0], ListedState.HELD).items] == ["worker"]
