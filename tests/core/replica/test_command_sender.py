"""The repetition of commands that a follower has sent to the leader."""

import pytest

from coord.core.raft import MemberId
from coord.core.replica.inputs import FromPeer, Input
from coord.core.replica.messages import Forward
from tests.core.delayed_world import DelayedWorld


def test_commands_that_wait_for_slow_disks_are_not_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    world = DelayedWorld(round_trip=0.001, sync=3.0, flags={})
    forwards: list[Forward] = []

    def give(member: MemberId, item: Input) -> None:
        if isinstance(item, FromPeer):
            forwards.extend(message for message in item.messages if isinstance(message, Forward))
        DelayedWorld.give(world, member, item)

    monkeypatch.setattr(world, "give", give)
    world.client(world.leader.member % 3 + 1).greet()
    world.run(2.5)

    assert len(forwards) == 1
