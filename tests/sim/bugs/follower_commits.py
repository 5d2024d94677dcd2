"""Bugs of the rule by which a follower commits before its leader (`coord.core.raft.follower`)."""

from collections.abc import Callable
from typing import Any

import pytest

from coord.core.raft import Raft
from coord.core.raft.follower import Follower
from coord.core.raft.leader import Leader
from coord.core.raft.progress import Progress
from tests.sim import scenarios
from tests.sim.bugs.registry import bug


def commit_also(
    patch: pytest.MonkeyPatch, index_of: Callable[[Follower, Raft], Any], *, any_term: bool = False
) -> None:
    """Let followers commit up to another index at the end of each turn."""
    finish = Follower.finish_turn

    def finish_turn(self: Follower, raft: Raft) -> None:
        index = index_of(self, raft)
        if index > raft.commit_index and (any_term or raft.log.term_at(index) == raft.term):
            raft.commit(index)
        finish(self, raft)

    patch.setattr(Follower, "finish_turn", finish_turn)


def let_commit_also(patch: pytest.MonkeyPatch, may_commit: Callable[[Leader, Raft, Progress], bool]) -> None:
    """Let the leader send its durable index to further peers."""
    update = Leader._update_peers

    def update_peers(self: Leader, raft: Raft, now: float) -> None:
        update(self, raft, now)
        for peer in self.progress.values():
            peer.may_commit |= may_commit(self, raft, peer)

    patch.setattr(Leader, "_update_peers", update_peers)


# -- the two disks


@bug(scenarios.UNEVEN_DISKS, "durable commits")
def follower_takes_an_append_for_the_leaders_disk(patch: pytest.MonkeyPatch) -> None:
    """The leader writes in parallel, so it may lose an entry that it has sent."""
    commit_also(patch, lambda self, raft: min(self.match_index, raft.log.durable_index))


@bug(scenarios.UNEVEN_DISKS, "durable commits")
def follower_commits_before_its_own_disk(patch: pytest.MonkeyPatch) -> None:
    """The entry is on the leader's disk only."""
    commit_also(patch, lambda self, raft: self.leader_durable_index)


@bug(scenarios.UNEVEN_DISKS, "durable promises")
def leader_reports_its_log_instead_of_its_disk(patch: pytest.MonkeyPatch) -> None:
    """A follower commits an entry that is on its own disk only."""
    patch.setattr(Leader, "_durable_index_for", lambda self, raft, peer, last: last if peer.may_commit else 0)


@bug(scenarios.SLOW_REPLICATION, "current-term commits", is_slow=True)
def follower_commits_an_old_term_by_counting(patch: pytest.MonkeyPatch) -> None:
    """Figure 8 of the Raft paper holds for a follower's commits too."""
    commit_also(patch, lambda self, raft: min(self.leader_durable_index, raft.log.durable_index), any_term=True)


# -- members that must use the ordinary rule


@bug(scenarios.FIVE_MEMBERS, "commits of followers")
def two_of_five_members_commit(patch: pytest.MonkeyPatch) -> None:
    """The other three members can elect a leader that lacks the entry."""
    let_commit_also(patch, lambda self, raft, peer: len(raft.configuration.voters) == 5)


@bug(scenarios.LEARNERS_JOIN, "commits of followers")
def learner_commits(patch: pytest.MonkeyPatch) -> None:
    """A learner's disk does not count for a majority."""
    let_commit_also(patch, lambda self, raft, peer: peer.member in raft.configuration.learners)


@bug(scenarios.VOTERS_JOIN, "commits of followers")
def follower_commits_in_a_joint_configuration(patch: pytest.MonkeyPatch) -> None:
    """Two members are not always a majority of both sets of voters."""
    let_commit_also(
        patch, lambda self, raft, peer: raft.configuration.is_joint and peer.member in raft.configuration.voters
    )


@bug(scenarios.WIPE, "commits of followers")
def leader_lets_a_recovering_member_commit(patch: pytest.MonkeyPatch) -> None:
    """The member may have forgotten its vote for a later leader."""
    let_commit_also(patch, lambda self, raft, peer: peer.recovery is not None)


@bug(scenarios.WIPE, "commits of followers", is_slow=True)
def recovering_member_commits(patch: pytest.MonkeyPatch) -> None:
    """A member counts its own disk, although it knows that it has lost data."""
    commit_also(
        patch,
        lambda self, raft: min(self.match_index, raft.log.durable_index) if raft.integrity else 0,
    )


# -- reads


@bug(
    scenarios.FOLLOWERS_COMMIT_FIRST,
    "a read index covers the commits of all members",
    "a sync shows everything known before it",
)
def read_index_is_the_leaders_commit_index(patch: pytest.MonkeyPatch) -> None:
    """A read misses a write that a follower has acknowledged to its client."""
    patch.setattr(Leader, "read_index", lambda self, raft: raft.commit_index)
