"""Bugs of feature levels: when a level becomes active, and which members learn of it. They affect rolling upgrades."""

from typing import Any
from weakref import WeakSet

import pytest

from coord.core.replica.command_sender import CommandSender
from coord.core.replica.leadership.tasks import Upgrades
from coord.core.state.log.feature_levels import FeatureLevels
from tests.sim import scenarios
from tests.sim.bugs.registry import bug
from tests.sim.bugs.snapshots import forget_when_adopting


@bug(scenarios.UPGRADE, "a level is active only if all members support it")
def level_rises_before_all_members_know_it(patch: pytest.MonkeyPatch) -> None:
    """Members of the earlier release cannot apply the log any more."""
    patch.setattr(FeatureLevels, "highest_for", lambda self, members: self.known)


@bug(scenarios.UPGRADE, "a level is active only if all members support it")
def level_rises_when_a_majority_knows_it(patch: pytest.MonkeyPatch) -> None:
    """The other members cannot apply the log any more."""

    def highest_for_most(self: FeatureLevels, members: Any) -> int:
        known = sorted((self.announced.get(member, 1) for member in members), reverse=True)
        return known[len(known) // 2]

    patch.setattr(FeatureLevels, "highest_for", highest_for_most)


@bug(scenarios.RESTART_AFTER_UPGRADE, "equal state at equal index")
def snapshot_has_no_level(patch: pytest.MonkeyPatch) -> None:
    """A member that starts from a snapshot refuses commands that the others apply."""
    forget_when_adopting(patch, lambda machine: machine.feature_levels.activate(1, ""))


@bug(scenarios.UPGRADE_WITH_SNAPSHOTS, "a level that all members support becomes active", is_slow=True)
def members_announce_themselves_once(patch: pytest.MonkeyPatch) -> None:
    """A leader that starts from an older release's snapshot does not know the members that were upgraded before."""
    on_leader_changed, have_announced = CommandSender.on_leader_changed, WeakSet[CommandSender]()

    def announce_once(self: CommandSender) -> None:
        with pytest.MonkeyPatch.context() as inner:
            if self in have_announced:
                inner.setattr(self._queue, "add", lambda command: None)
            on_leader_changed(self)
        if self._raft.leader is not None:
            have_announced.add(self)

    patch.setattr(CommandSender, "on_leader_changed", announce_once)


@bug(scenarios.UPGRADE, "a level that all members support becomes active")
def level_never_rises(patch: pytest.MonkeyPatch) -> None:
    """After an upgrade, the features of the new release stay disabled."""
    patch.setattr(Upgrades, "tick", lambda self, now: None)
