"""Bugs that fill a slow link with repetitions."""

import pytest

from coord.core.raft.types import Index
from coord.core.replica.command_sender import CommandSender, Delivery
from coord.core.replica.messages import MAX_CHUNK_BYTES, Forward
from coord.core.replica.snapshots.pacing import Pace
from coord.testing.sim.network.links import NetworkProfile
from tests.sim.bugs.registry import bug
from tests.sim.checks.bandwidth import REPETITIONS
from tests.sim.generator.swarm import MEGABIT, with_bulk
from tests.sim.scenarios import FAST_ELECTIONS, SNAPSHOTS, Scenario, kill, scenario

SLOW_LINKS = Scenario(with_bulk(scenario("", 4.0, network=NetworkProfile(bandwidth=MEGABIT)).profile), ())
FAR_MEMBER_RETURNS = Scenario(
    with_bulk(scenario("", 6.0, network=NetworkProfile(bandwidth=MEGABIT, far_member=3), **SNAPSHOTS).profile),
    [kill(0.2, 3, 2.5)],
).but(**FAST_ELECTIONS)


@bug(FAR_MEMBER_RETURNS, REPETITIONS, is_slow=True)
def requests_of_a_transfer_have_a_fixed_length(patch: pytest.MonkeyPatch) -> None:
    """A member asks for a megabyte of a snapshot or of the history, and asks again after a fixed timeout."""
    patch.setattr(Pace, "ask", lambda self, now: MAX_CHUNK_BYTES)


@bug(SLOW_LINKS, REPETITIONS, is_slow=True)
def commands_are_repeated_without_a_probe(patch: pytest.MonkeyPatch) -> None:
    """A follower sends its commands again after a fixed timeout."""
    send = CommandSender.send

    def impatient(self: CommandSender) -> list[Forward]:
        if self._delivery is Delivery.PROBING:
            self._on_probed(self._waiting_since, Index(0))
        return send(self)

    patch.setattr(CommandSender, "send", impatient)
