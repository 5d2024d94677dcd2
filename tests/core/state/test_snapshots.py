"""A state that is loaded from its pieces has the same digest, and behaves the same afterwards."""

import re
from random import Random

import pytest

from coord.core.raft.types import EntryBatch, MemberId
from coord.core.state import snapshots
from coord.core.state.log import commands
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Outcome
from coord.core.state.sessions.leases import Lease
from coord.core.state.snapshots import DamagedState, FrozenState, Loader, freeze
from coord.core.state.znodes.acl import OPEN
from coord.core.state.znodes.watches import Watches
from coord_protocol.records import Permission
from coord_protocol.requests import ANY_VERSION
from tests.core.state import make
from tests.core.state.model import Model
from tests.core.state.random_commands import RandomCommands, encoded
from tests.core.state.world import (
    ANYONE,
    EPHEMERAL,
    EPHEMERAL_SEQUENTIAL,
    AclList,
    MachineWorld,
    batch_of,
    creating,
    deleting,
)

ORIGIN = Origin(MemberId(1), 1)


def pieces_of(frozen: FrozenState, znodes: int = 1, size: int = 1) -> list[bytes]:
    pieces = []
    while (piece := frozen.next_piece(znodes, size)) is not None:
        pieces.append(piece)
    return pieces


def loaded(pieces: list[bytes]) -> Machine:
    loader = Loader()
    for piece in pieces:
        loader.add(piece)
    machine = Machine(Watches(lambda *event: None))
    machine.adopt(loader.finish())
    return machine


def shown(outcome: Outcome) -> str:
    """Return an outcome as text, without the children, whose order is not visible to clients."""
    return re.sub(r"children=\{[^}]*\}", "", repr(outcome))


class Twins:
    """Two machines that apply the same entry batches."""

    def __init__(self, one: Machine, other: Machine) -> None:
        self.machines = one, other

    def apply(self, run: EntryBatch) -> list[tuple[int, str]]:
        heard = []
        for machine in self.machines:
            outcomes: list[tuple[int, str]] = []
            machine.apply(run, ORIGIN, lambda zxid, outcome, into=outcomes: into.append((zxid, shown(outcome))))
            heard.append(outcomes)
        assert heard[0] == heard[1]
        return heard[0]


def decode_commands(random: Random, sessions: list[tuple[int, int]]) -> bytes:
    """Return a random command of any kind. It uses few paths, so that commands affect each other."""
    session, epoch = random.choice(sessions[-4:])
    path = random.choice(["/a", "/b", "/a/x", "/b/x", "/a/x/y", "/s-"])
    data = random.choice([None, b"", b"data"])
    match random.randrange(12):
        case 0 | 1 | 2:
            only_bob: AclList = [(Permission.ALL, "digest", "bob:hash")]
            read_only: AclList = [(Permission.READ, "ip", "10.0.0.1")]
            acl = random.choice([ANYONE, ANYONE, only_bob, read_only])
            return make.create(session, epoch, path, data, acl, random.choice([0, 0, 1, 2, 3]))
        case 3:
            return make.delete(session, epoch, path, ANY_VERSION)
        case 4:
            return make.set_data(session, epoch, path, data, ANY_VERSION)
        case 5:
            return make.set_acl(session, epoch, path, ANYONE, ANY_VERSION)
        case 6:
            return make.create_session(random.choice([500, 3000]), "10.0.0.1", "name")
        case 7:
            return make.attach_session(session, 1000, "10.0.0.2")
        case 8:
            return random.choice(
                [
                    make.acquire_lease(session, epoch, "/lock", "job", 900),
                    make.create_key(session, epoch, path, "/lock", "job"),
                ]
            )
        case 9:
            return make.add_auth(session, epoch, "digest", "bob:hash")
        case 10:
            return make.announce(random.randrange(1, 4), "host:1", "host:2", random.randrange(3))
        case _:
            made = [
                creating("/m-", mode=EPHEMERAL_SEQUENTIAL),
                creating("/m-", mode=EPHEMERAL_SEQUENTIAL),
                random.choice([creating("/a"), deleting("/b")]),
            ]
            return make.multi(session, epoch, [(0, one) for one in made])


@pytest.mark.parametrize("seed", range(25))
def test_loaded_state_behaves_like_original(seed: int) -> None:
    random = Random(seed)
    machine = Machine(Watches(lambda *event: None))
    sessions = [(0, 0)]
    clock_ms = seq = 1

    def hear(zxid: int, outcome: Outcome) -> None:
        if isinstance(outcome, Lease) and outcome.epoch:
            sessions.append((outcome.id, outcome.epoch))

    def next_batch() -> EntryBatch:
        nonlocal clock_ms, seq
        clock_ms += random.choice([0, 1, 100, 400])
        batch = [decode_commands(random, sessions) for _ in range(random.randrange(1, 6))]
        run = batch_of(machine.applied_index + 1, len(batch), clock_ms, clock_ms, [commands.block(1, 1, seq, batch)])
        seq += len(batch)
        return run

    first = [make.init_cluster(7, b"secret"), make.create_session(5000, "10.0.0.1")]
    machine.apply(batch_of(1, 2, 1, 1, [commands.block(1, 1, seq, first)]), ORIGIN, hear)
    seq += 2
    for _ in range(random.randrange(1, 80)):
        machine.apply(next_batch(), ORIGIN, hear)
    frozen, digest = freeze(machine), machine.digest()
    twin = loaded(pieces_of(freeze(machine), random.choice([1, 3, 1000]), random.choice([1, 100, 1 << 20])))
    assert twin.digest() == digest
    twins = Twins(machine, twin)
    for _ in range(40):
        twins.apply(next_batch())
        assert machine.digest() == twin.digest()
    assert loaded(pieces_of(frozen)).digest() == digest, "what was done since does not show in the view"


@pytest.mark.ci
def test_random_sequences_survive_snapshot() -> None:
    """The sequences include versions that wrap, and all other features of the model."""
    for seed in range(10):
        random = Random(seed)
        world = MachineWorld()
        source = RandomCommands(random, Model())
        for _ in range(60):
            world.apply(encoded(source.command()))
        assert loaded(pieces_of(freeze(world.machine))).digest() == world.machine.digest()


def small() -> MachineWorld:
    world = MachineWorld()
    client = world.session()
    client.create("/a")
    client.create("/a/b", mode=EPHEMERAL)
    client.set_data("/a", None)
    client.lease()
    return world


def test_loaded_state_shares_objects() -> None:
    world = small()
    machine = loaded(pieces_of(freeze(world.machine), 100, 1 << 20))
    assert machine.znodes["/a"].acl is OPEN
    assert machine.znodes["/a"].children is not None
    (child,) = machine.znodes["/a"].children
    assert any(child is path for path in machine.znodes), "a path is held once"
    assert machine.znodes["/a/b"].children is None
    znode = machine.znodes["/a/b"]
    assert znode.czxid is znode.mzxid is znode.pzxid
    assert machine.leases.next_deadline_ms == min(lease.deadline_ms for lease in machine.leases.table.values())


def test_pieces_are_small() -> None:
    world = MachineWorld()
    client = world.session()
    for number in range(50):
        client.create(f"/{number}", bytes(1000))
    frozen = freeze(world.machine)
    sizes = [len(piece) for piece in pieces_of(frozen, 1000, 5000)]
    assert max(sizes) < 5000 + 1500


def test_pieces_with_acls_and_leases_are_limited() -> None:
    world = MachineWorld()
    client = world.session()
    for number in range(30):
        client.create(f"/{number}", b"", [(Permission.READ, "digest", f"user{number}:{'x' * 900}")])
        client.lease(f"/{number:0400}", "x" * 200)
    pieces = pieces_of(freeze(world.machine), 1000, 5000)
    assert max(map(len, pieces)) < 5000 + 1500
    assert loaded(pieces).digest() == world.machine.digest()


def test_state_is_copied_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "MAX_COPIED_LEASES", 10)
    monkeypatch.setattr(snapshots, "MAX_COPIED_ZNODES", 10)
    world = MachineWorld()
    client = world.session()
    connection = client.session, client.epoch
    world.apply(*(make.create(*connection, f"/{number}", b"", ANYONE, EPHEMERAL) for number in range(95)))
    world.apply(*(make.create_session(5000, "10.0.0.1") for _ in range(99)))

    frozen, steps = FrozenState(world.machine), 0
    while not frozen.is_whole:
        frozen.copy_some()
        steps += 1

    assert steps == 20, "100 sessions and 100 znodes"
    assert loaded(pieces_of(frozen)).digest() == world.machine.digest()


@pytest.mark.parametrize("damage", ["missing", "twice", "no head", "head twice", "cut", "empty"])
def test_invalid_pieces_are_refused(damage: str) -> None:
    pieces = pieces_of(freeze(small().machine))
    match damage:
        case "missing":
            del pieces[-2]
        case "twice":
            pieces.append(pieces[-1])
        case "no head":
            del pieces[0]
        case "head twice":
            pieces.insert(1, pieces[0])
        case "cut":
            pieces[-1] = pieces[-1][:-3]
        case _:
            pieces = pieces[:1]
    with pytest.raises(DamagedState):
        loaded(pieces)
