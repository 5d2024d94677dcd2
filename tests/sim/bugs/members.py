"""Bugs of membership: configurations and quorums, state of removed members, and members without their disk."""

from typing import Any

import pytest
from msgspec.structs import replace

from coord.core.raft import Raft
from coord.core.raft.leader import Leader
from coord.core.raft.log import Log
from coord.core.raft.membership import Configuration
from coord.core.raft.types import Index
from coord.core.replica.command_sender import CommandSender
from coord.core.replica.leadership.membership_changes import MembershipChanges
from coord.core.state.cluster.members import Members
from coord.server.peers.handshake import HandshakeState
from tests.sim import scenarios
from tests.sim.bugs.registry import bug
from tests.sim.bugs.snapshots import forget_when_adopting

# -- quorums


@bug(scenarios.VOTERS_JOIN, "one change at a time")
def voters_change_in_one_step(patch: pytest.MonkeyPatch) -> None:
    """The old and the new configuration can then have majorities without a common member."""

    def change(self: Leader, raft: Raft, configuration: Configuration, now: float) -> Index:
        return self._configure(raft, configuration, now)

    patch.setattr(Leader, "change", change)


@bug(scenarios.SLOW_VOTER_IS_REPLACED, "durable commits")
def new_voters_alone_decide_while_members_change(patch: pytest.MonkeyPatch) -> None:
    """The outgoing voters are not asked (see etcd raft, commit 027bdb5)."""
    patch.setattr(Configuration, "majorities", property(lambda self: (self.voters,)))


@bug(scenarios.LEARNERS_JOIN, "durable commits")
def learners_count(patch: pytest.MonkeyPatch) -> None:
    """Learners count for the quorum, so voters without a committed entry can elect a leader."""

    def all_members(self: Configuration) -> tuple[tuple[Any, ...], ...]:
        return (self.members,)

    patch.setattr(Configuration, "majorities", property(all_members))


@bug(scenarios.VOTERS_JOIN, "one change at a time")
def change_ends_before_half_of_it_is_committed(patch: pytest.MonkeyPatch) -> None:
    """The joint configuration is left before it is committed, as if there was none."""
    finish = Leader.finish_turn

    def finish_turn(self: Leader, raft: Raft) -> None:
        if raft.configuration.is_joint:
            joint = raft.configuration
            self._configure(raft, replace(joint, outgoing=()), raft.now)
        finish(self, raft)

    patch.setattr(Leader, "finish_turn", finish_turn)


@bug(scenarios.VOTERS_JOIN, "every wait ends", is_slow=True)
def change_does_not_end(patch: pytest.MonkeyPatch) -> None:
    """All later changes are then refused."""
    patch.setattr(Leader, "_end_change", lambda self, raft: None)


@bug(scenarios.INTERRUPTED_CHANGES, "one change at a time")
def configuration_outlives_its_entry(patch: pytest.MonkeyPatch) -> None:
    """Raft paper, section 6: a member must return to the previous configuration when it truncates the latest one."""
    truncate = Log.truncate

    def truncate_and_remember(self: Log, first: Index) -> None:
        memberships = list(self.memberships)
        truncate(self, first)
        self.memberships = memberships

    patch.setattr(Log, "truncate", truncate_and_remember)


@bug(scenarios.WRONG_MEMBER, "a leader is elected", "every wait ends", is_slow=True)
def voter_that_the_quorum_needs_is_removed(patch: pytest.MonkeyPatch) -> None:
    """One of the two remaining voters has failed for good, so the change is never committed."""
    patch.setattr(MembershipChanges, "_has_quorum", lambda self, voters: True)


# -- new voters


@bug(scenarios.WRONG_ADDRESS, "a new voter has answered the leader")
def vote_for_a_member_that_has_never_answered(patch: pytest.MonkeyPatch) -> None:
    """A wrong address can then cost the cluster its quorum."""
    patch.setattr(MembershipChanges, "_track_catch_up", lambda self, newcomers, now: True)


@bug(scenarios.WRONG_ADDRESS, "every wait ends", is_slow=True)
def change_is_never_given_up(patch: pytest.MonkeyPatch) -> None:
    """A change to a member with a wrong address never ends, and blocks all later changes."""
    patch.setattr(MembershipChanges, "_give_up_if_stuck", lambda self, now: None)


# -- snapshots


@bug(scenarios.RESTARTS_FROM_SNAPSHOTS, "equal state at equal index")
def snapshot_has_no_members(patch: pytest.MonkeyPatch) -> None:
    """A member that starts from a snapshot does not know the configuration."""
    forget_when_adopting(patch, lambda machine: setattr(machine, "members", Members()))


@bug(scenarios.RESTART_AFTER_JOIN, "a leader is elected", "all members reach the same state", is_slow=True)
def restart_from_a_snapshot_falls_back_to_the_initial_members(patch: pytest.MonkeyPatch) -> None:
    """The member then uses an outdated configuration after a restart."""
    patch.setattr("coord.core.replica.context.replace", lambda stored, membership: stored)


# -- removed members


@bug(scenarios.MEMBER_RETURNS, "a member numbers its commands as the state expects")
def member_that_was_added_again_continues_as_before(patch: pytest.MonkeyPatch) -> None:
    """Its commands are never accepted, because the other members expect them to start at 1."""
    patch.setattr(CommandSender, "_check_not_added_again", lambda self: None)


@bug(scenarios.NEW_MEMBER_WAITS, "Election Safety")
def removed_member_starts_elections(patch: pytest.MonkeyPatch) -> None:
    """A removed member disturbs the others, because it hears no leader."""
    patch.setattr(Log, "may_have_vote", lambda self, member, commit_index: True)


@bug(scenarios.WRONG_ADDRESS, "every wait ends", is_slow=True)
def change_that_was_given_up_stays(patch: pytest.MonkeyPatch) -> None:
    """The cluster waits for a member that never comes, and refuses all later changes."""
    patch.setattr(Members, "give_up", lambda self, index, reason: None)


@bug(scenarios.SLOW_VOTERS_JOIN, "durable commits")
def outgoing_voters_alone_decide(patch: pytest.MonkeyPatch) -> None:
    """During a change, the new voters are not asked, so both sets can elect a leader."""
    patch.setattr(Configuration, "majorities", property(lambda self: (self.outgoing or self.voters,)))


@bug(scenarios.RESTART_AFTER_JOIN, "every wait ends", "members follow the log", is_slow=True)
def configuration_is_deleted_with_the_log(patch: pytest.MonkeyPatch) -> None:
    """After a compaction, the member uses the configuration before the newest one."""
    compact = Log.compact

    def compact_all(self: Log, index: Index) -> None:
        first = self.memberships[0]
        compact(self, index)
        self.memberships = [first]

    patch.setattr(Log, "compact", compact_all)


# -- stray copies


def _let_single_server_grow(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("coord.core.state.cluster.members._find_single_voter_problem", lambda present, voters, learners: "")


@bug(scenarios.FIRST_SERVER_IS_REINSTALLED, "Election Safety")
def single_server_grows_and_is_reinstalled(patch: pytest.MonkeyPatch) -> None:
    """Its old command founds a second cluster."""
    _let_single_server_grow(patch)


@bug(scenarios.FIRST_SERVER_IS_PUT_BACK, "Election Safety")
def single_server_grows_and_is_put_back(patch: pytest.MonkeyPatch) -> None:
    """The copy from the time before it grew needs no other vote, and leads beside the cluster."""
    _let_single_server_grow(patch)


@bug(scenarios.CLONE, "a clone gets no link")
def clone_dials_the_stored_addresses(patch: pytest.MonkeyPatch) -> None:
    """It takes the place of the original member."""
    patch.setattr(HandshakeState, "address_to_verify", "")
