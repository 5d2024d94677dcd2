"""Feature levels: a new feature waits until all members know its level, and the previous release stops at that
level."""

import msgspec
import pytest

from coord.core.raft.membership import Configuration, encode_configuration
from coord.core.raft.types import EntryBatch, Index, MemberId, Term
from coord.core.state.cluster.members import Joining, MembersChange
from coord.core.state.log import commands
from coord.core.state.log.commands import CommandKind
from coord.core.state.log.feature_levels import (
    FEATURE_LEVELS,
    FIRST_FEATURE_LEVEL,
    LATEST_FEATURE_LEVEL,
    FeatureLevels,
    NewerFeatureLevel,
)
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Created, MultiFailed
from coord.core.state.snapshots import Loader, freeze
from coord.version import __version__
from coord_protocol.errors import Code
from tests.core.state.world import CONTAINER, HERE, Client, MachineWorld, creating

ONE, TWO, THREE = MemberId(1), MemberId(2), MemberId(3)


def world(known: int = LATEST_FEATURE_LEVEL) -> MachineWorld:
    """Return a world with members 1 and 2, which have not announced a level yet."""
    made = MachineWorld()
    made.machine = Machine(made.watches, known)
    configure(made, ONE, TWO)
    return made


def configure(world: MachineWorld, *members: MemberId) -> None:
    configuration = encode_configuration(Configuration(members))
    run = EntryBatch(Index(world.zxid + 1), 1, Term(1), configuration, is_configuration=True)
    world.machine.apply(run, HERE, lambda zxid, outcome: None)


def adding_member_3(client: Client) -> bytes:
    return commands.change_members(client.session, client.epoch, MembersChange((Joining(THREE, "c:1"),)))


def pieces_of(machine: Machine) -> list[bytes]:
    frozen = freeze(machine)
    pieces = []
    while (piece := frozen.next_piece(100, 1 << 20)) is not None:
        pieces.append(piece)
    return pieces


def test_each_command_belongs_to_one_level() -> None:
    """A new command needs a new level: members of the previous release refuse it."""
    assert sorted(kind for level in FEATURE_LEVELS.values() for kind in level.kinds) == sorted(CommandKind)


def test_command_waits_for_its_level(next_level: int) -> None:
    here = world(next_level)
    client = here.session()

    assert here.do(adding_member_3(client)) == Code.UNIMPLEMENTED
    assert here.machine.members.target is None

    here.do(commands.raise_feature_level(next_level, [1, 2]))
    assert here.do(adding_member_3(client)) is None
    assert here.machine.members.target is not None


def test_mode_waits_for_its_level(next_level: int) -> None:
    here = world(next_level)
    client = here.session()

    assert client.create("/locks", mode=CONTAINER) == Code.BAD_ARGUMENTS
    assert client.multi(creating("/locks", mode=CONTAINER)) == MultiFailed(0, Code.BAD_ARGUMENTS, 1)

    here.do(commands.raise_feature_level(next_level, [1, 2]))
    assert isinstance(client.create("/locks", mode=CONTAINER), Created)


def test_level_can_rise_within_block(next_level: int) -> None:
    """Later commands in the same block use the new level."""
    here = world(next_level)
    client = here.session()

    outcomes = here.apply(
        adding_member_3(client), commands.raise_feature_level(next_level, [1, 2]), adding_member_3(client)
    )

    assert outcomes == [Code.UNIMPLEMENTED, None, None]


def test_level_needs_all_members_that_have_run(next_level: int) -> None:
    """A member has announced itself after the leader had checked the levels."""
    here = world(next_level)
    configure(here, ONE, TWO, THREE)
    here.do(commands.announce(3, "c:1"))

    here.do(commands.raise_feature_level(next_level, [1, 2]))
    assert here.machine.feature_levels.active == FIRST_FEATURE_LEVEL

    here.do(commands.raise_feature_level(next_level, [1, 2, 3]))
    assert here.machine.feature_levels.active == next_level


def test_level_needs_a_quorum(next_level: int) -> None:
    """The members that have never run may stop at the new level."""
    here = world(next_level)
    configure(here, ONE, TWO, THREE)

    here.do(commands.raise_feature_level(next_level, [1]))
    assert here.machine.feature_levels.active == FIRST_FEATURE_LEVEL

    here.do(commands.raise_feature_level(next_level, [1, 2]))
    assert here.machine.feature_levels.active == next_level


def test_level_never_decreases(next_level: int) -> None:
    here = world(next_level)
    here.do(commands.raise_feature_level(next_level, [1, 2]))

    here.do(commands.raise_feature_level(LATEST_FEATURE_LEVEL, [1, 2]))

    assert here.machine.feature_levels.active == next_level


def test_announcements_limit_highest_level() -> None:
    levels = FeatureLevels(known=5)
    levels.announced |= {ONE: 4, TWO: 3}

    assert levels.highest_for([ONE, TWO]) == 3
    assert levels.highest_for([ONE, TWO, THREE]) == FIRST_FEATURE_LEVEL
    assert levels.behind([ONE, TWO, THREE]) == [ONE, TWO, THREE]
    assert levels.behind([]) == []


def test_level_of_removed_member_is_forgotten() -> None:
    here = world()
    here.do(commands.announce(2, "b:1", level=2))

    configure(here, ONE)

    assert here.machine.feature_levels.announced == {}


def test_digest_covers_active_level_but_not_announced(next_level: int) -> None:
    """Snapshots do not contain the announced levels."""
    worlds = world(next_level), world(next_level)
    worlds[0].do(commands.announce(1, "a:1", level=next_level))
    worlds[1].do(commands.announce(1, "a:1", level=LATEST_FEATURE_LEVEL))
    assert worlds[0].machine.digest() == worlds[1].machine.digest()

    worlds[0].do(commands.raise_feature_level(next_level, [1, 2]))
    worlds[1].do(commands.raise_feature_level(next_level, []))
    assert worlds[0].machine.digest() != worlds[1].machine.digest()


def test_snapshot_contains_active_level(next_level: int) -> None:
    """So a member of the previous release can read it until the level is raised."""
    here = world(next_level)
    client = here.session()
    assert msgspec.msgpack.decode(pieces_of(here.machine)[0])[1] == FIRST_FEATURE_LEVEL
    here.do(commands.raise_feature_level(next_level, [1, 2]))
    loader = Loader(next_level)
    for piece in pieces_of(here.machine):
        loader.add(piece)
    digest, here.machine = here.machine.digest(), Machine(here.watches, next_level)

    here.machine.adopt(loader.finish())

    assert here.machine.digest() == digest
    assert here.do(adding_member_3(client)) is None


# -- the previous release


def test_previous_release_has_same_state_below_new_level(next_level: int) -> None:
    """It does not know the new commands and modes, and the next release refuses them."""
    worlds = world(LATEST_FEATURE_LEVEL), world(next_level)
    for one in worlds:
        client = one.session()
        unknown = bytes([200]) + commands.lease_keep_alive(client.session, client.epoch, [])[1:]
        outcomes = one.apply(adding_member_3(client), unknown, bytes([200]) + commands.keep_alive([])[1:])
        assert outcomes == [Code.UNIMPLEMENTED] * 3
        assert client.create("/locks", mode=CONTAINER) == Code.BAD_ARGUMENTS

    assert worlds[0].machine.digest() == worlds[1].machine.digest()


def test_previous_release_stops_at_new_level(next_level: int) -> None:
    early = world()

    with pytest.raises(
        NewerFeatureLevel,
        match=rf"entry 2 needs feature level {LATEST_FEATURE_LEVEL + 1}.*coord {__version__}.*"
        rf"up to {LATEST_FEATURE_LEVEL}: start the release",
    ):
        early.do(commands.raise_feature_level(next_level, [1, 2]))


def test_previous_release_refuses_newer_snapshot(next_level: int) -> None:
    here = world(next_level)
    here.do(commands.raise_feature_level(next_level, [1, 2]))

    with pytest.raises(
        NewerFeatureLevel,
        match=rf"a snapshot needs feature level {LATEST_FEATURE_LEVEL + 1}.*"
        rf" levels up to {LATEST_FEATURE_LEVEL}",
    ):
        Loader().add(pieces_of(here.machine)[0])
