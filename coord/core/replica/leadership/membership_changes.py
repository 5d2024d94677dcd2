"""Carry out requested membership changes (`coord.core.state.cluster.members`) on the leader.

  1  New members join as learners: they receive the log, but do not count for the quorum.
  2  They catch up in rounds. Each round replicates what was committed when it began. A new member is ready when a round
     took no longer than an election timeout, so that commits do not have to wait for it once it is a voter (Ongaro's
     thesis, section 4.2.1).
  3  One joint configuration change makes all requested members voters and takes the vote from all other members.
     A leader that would lose its own vote transfers leadership first.

Step 3 cannot be reverted without a majority of the new voters, so the leader takes it only if such a majority runs, is
intact, and has stored the request for the change. Otherwise the leader gives the change up, even a forced change.

A new member that makes no progress for `member_change_timeout` is given up, and the old members are restored. A wrong
address therefore costs only that time. The requested change is in the log, so the next leader continues it.
A `ChangeGuard` can delay the last step, or have the change given up, if a leaving member has data that the log lacks.

ZooKeeper's `reconfig` may add a server that has not started yet, if a majority of the new voters is running. The change
then completes without step 2, but the absent server stays a learner (`MemberInfo.awaits_vote`). It gets its vote when
it has caught up. With a vote from the start, it would count for the quorum like a failed member.

The leader also writes the data directory ids that members announce into the configuration. A member knows the
configuration as soon as it has read its log, so it can detect a peer that comes back with another directory and has
lost its data.
"""

from collections.abc import Iterable
from itertools import takewhile
from math import inf
from typing import Protocol

from msgspec.structs import replace

from coord.core.config import ReplicaConfig
from coord.core.raft import Configuration, MemberId, MemberInfo, Raft
from coord.core.raft.leader import Leader
from coord.core.raft.progress import Progress
from coord.core.raft.quorum import is_majority
from coord.core.replica.environment import Environment
from coord.core.replica.snapshots.writer import SnapshotWriter
from coord.core.state.cluster.configuration import NOTHING_ANNOUNCED
from coord.core.state.cluster.members import Members, TargetMembers
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.machine import Machine

CATCH_UP_TIMEOUT_FACTOR = 10
"""Multiple of `member_change_timeout` after which the leader gives up a new member that does make progress, but more
slowly than the log grows."""

LEADERSHIP_TRANSFER_ATTEMPTS = 3
"""Number of attempts to transfer leadership before the leader removes its own vote; the leader then steps down when
that change is committed."""


class ChangeGuard(Protocol):
    """Protects data that only a leaving member may have. The leader asks it before the steps of a change."""

    def find_reason_to_give_up(
        self, target: TargetMembers, current: Configuration, now: float, *, has_new_members: bool
    ) -> str:
        """Return the reason to give up a change that the operator has not forced, or "" to continue it."""

    def may_complete(self, target: TargetMembers, current: Configuration, now: float) -> bool:
        """Return whether the leaving members may be removed now. All other conditions for that step are met."""


class _NewMember:
    """Progress of a new member towards becoming a voter."""

    def __init__(self, now: float, goal: int) -> None:
        self.since = now
        """Time at which the leader began to wait for this member."""
        self.progress_at = now
        """Time at which the member's `match_index` last increased."""
        self.match_index = 0
        self.goal = goal
        """Commit index at the start of the current round of catching up. A member that reaches this index quickly
        enough can become a voter without delaying commits (Ongaro's thesis, section 4.2.1)."""
        self.round_since = now
        self.is_ready = False
        """Whether the member completed its latest round fast enough to become a voter."""

    def tick(self, peer: Progress, committed: int, now: float, max_round_seconds: float) -> None:
        if peer.match_index > self.match_index:
            self.match_index = peer.match_index
            self.progress_at = now
        assert committed >= self.goal, "the commit index never decreases"
        if peer.match_index >= self.goal:
            self.is_ready = now - self.round_since <= max_round_seconds
            self.goal = committed
            self.round_since = now


class MembershipChanges:
    """Membership changes during one leadership."""

    def __init__(
        self, config: ReplicaConfig, raft: Raft, machine: Machine, snapshots: SnapshotWriter, environment: Environment
    ) -> None:
        self._change_timeout = config.timing.member_change_timeout
        self._link_problem = environment.link_problem
        self._step_interval = config.raft.heartbeat_interval
        self._raft = raft
        self._machine = machine
        self._snapshots = snapshots
        # The first configuration of a new cluster waits for the announcements of the running members.
        self._next_step_at = float("-inf") if raft.log.memberships[-1].index else raft.now + self._step_interval
        self._new_members: dict[MemberId, _NewMember] = {}
        self._change_index = 0
        """Log index of the change that `_new_members` belong to."""
        self._change_since = 0.0
        """Time at which this leader began to work on that change."""
        self._without_quorum_since = inf
        """Time since which the change in progress cannot complete, because the new voters have no majority; otherwise
        infinity. The leader gives up such a change after a timeout."""
        self._given_up: TargetMembers | None = None
        """The newest change that this leader has given up."""
        self._leadership_transfers = 0

    def tick(self, now: float, guard: ChangeGuard) -> bytes | None:
        """Take the next step, at most once per heartbeat interval. Return the command that gives up a change, if the
        leader has decided that."""
        raft = self._raft
        members = self._machine.members
        newest = raft.log.memberships[-1]

        # A new cluster writes its first configuration without the pause, so that its first clients find the
        # configuration complete.
        is_bootstrap_complete = not newest.index and members.announced.keys() >= set(newest.configuration.members)
        if now < self._next_step_at and not is_bootstrap_complete:
            return None
        self._next_step_at = now + self._step_interval

        if newest.index != members.membership.index or newest.configuration.is_joint or not raft.can_propose:
            return None  # the last step is not committed yet
        if not newest.configuration.has_vote(raft.member):
            return None  # this leader steps down with its next heartbeat

        target = members.target
        if target is not None:
            return self._advance(target, newest.configuration, now, guard)

        # No change is requested. Record the addresses and directory ids that members have announced.
        current = newest.configuration
        updated = replace(current, infos=_build_infos((), current, current.members, members))
        if updated != current or (not newest.index and members.announced):
            raft.change_members(updated, now)
        else:
            self._give_awaited_vote(current, now)
        return None

    def next_deadline(self, now: float) -> float:
        """Return `now` while the clients of a new cluster wait for its first configuration; otherwise infinity."""
        return inf if self._raft.log.memberships[-1].index else now

    def _give_awaited_vote(self, current: Configuration, now: float) -> None:
        """Make a learner a voter if a `reconfig` has asked for that, and the learner has caught up."""
        awaiting = [info.member for info in current.infos if info.awaits_vote]
        self._new_members = {member: state for member, state in self._new_members.items() if member in awaiting}
        for member in awaiting:
            voters = tuple(sorted({*current.voters, member}))
            if self._track_catch_up([member], now) and self.is_running(member) and self._has_quorum(voters):
                learners = tuple(learner for learner in current.learners if learner != member)
                infos = [replace(info, awaits_vote=False) if info.member == member else info for info in current.infos]
                self._raft.change_members(Configuration(voters, learners=learners, infos=tuple(infos)), now)
                return

    def is_running(self, member: MemberId) -> bool:
        """Return whether the member is this leader, or has answered it within the last election timeout."""
        raft = self._raft
        assert isinstance(raft.role, Leader)
        return member == raft.member or raft.role.progress[member].is_running(raft.now, raft.config)

    def _has_quorum(self, voters: tuple[MemberId, ...]) -> bool:
        """Return whether these voters could commit an entry now."""
        return is_majority(voters, [voter for voter in voters if not self._find_problem(voter)])

    def _find_problem(self, member: MemberId) -> str:
        """Return why a quorum cannot rely on this member now, or "" if it can."""
        raft = self._raft
        assert isinstance(raft.role, Leader)
        if member == raft.member:
            return ""
        peer = raft.role.progress[member]
        if not self.is_running(member):
            return f"member {member} is down or partitioned"
        if peer.recovery is not None:
            return f"member {member} is restoring lost data"
        # A member that has just failed counts as running for an election timeout, and a member with a stalled disk
        # still answers heartbeats. Neither member stores the request for the change.
        return f"member {member} lags behind" if peer.match_index < self._change_index else ""

    def _wait_for_quorum(self, voters: tuple[MemberId, ...], now: float) -> bytes | None:
        """Return the command that gives up the change if its voters have lacked a quorum for too long, or None."""
        self._without_quorum_since = min(self._without_quorum_since, now)

        # Running members may only be lagging, so they get more time than members that are down.
        may_catch_up = is_majority(voters, set(filter(self.is_running, voters)))
        timeout = self._change_timeout if may_catch_up else self._raft.config.election_timeout
        if now - self._without_quorum_since < timeout:
            return None

        problems = " and ".join(filter(None, map(self._find_problem, voters)))
        return self._give_up(
            f"the voters {', '.join(map(str, voters))} would have no quorum, because {problems}:"
            " first start, repair or remove the failed members; see `coord status`"
        )

    def _advance(self, target: TargetMembers, current: Configuration, now: float, guard: ChangeGuard) -> bytes | None:
        """Take the next step towards the requested members. Return the command that gives up the change, or None."""
        assert not current.is_joint, "a step begins only after the previous step is committed"
        assert target.index >= self._change_index, "changes are made one after another"
        if target == self._given_up or self._has_unapplied_give_up():
            return None  # the command that reverts the change is not applied yet

        # A new change starts with fresh timers and counters.
        if target.index != self._change_index:
            self._change_index = target.index
            self._change_since = now
            self._new_members = {}
            self._without_quorum_since = inf
            self._leadership_transfers = 0

        if target.needs_hand_over:
            reason = guard.find_reason_to_give_up(target, current, now, has_new_members=bool(self._new_members))
            if reason:
                return self._give_up(reason)

        members = self._machine.members
        new_members = target.new_members(current)
        if new_members:
            # Step 1: add them as learners. Nothing else changes yet, so that giving up has no other effect.
            learners = tuple(sorted({*current.learners, *new_members}))
            new_infos = [info for info in target.infos if info.member in new_members]
            infos = _build_infos(new_infos, current, (*current.voters, *learners), members)
            with_learners = Configuration(current.voters, learners=learners, infos=infos)
            if with_learners != current:
                self._raft.change_members(with_learners, now)
                return None

            # Step 2: wait until they have caught up.
            if not self._track_catch_up(new_members, now):
                absent = self._check_absent(target, new_members, now)
                if not absent:
                    return self._give_up_if_stuck(now)
                target = target.without_votes_for(absent)

        # Step 3: change the voters.
        return self._complete(target, current, now, guard)

    def _has_unapplied_give_up(self) -> bool:
        """Return whether the log has a `GiveUpChange` that is not applied yet. A former leader may forward one at any
        time. A leaving member that applies it accepts CRDT writes again, which a removal behind it would lose."""
        applied = self._machine.applied_index
        unapplied = takewhile(lambda batch: batch.last > applied, reversed(self._raft.log.batches))
        return any(commands.find_bodies(unapplied, bodies.GiveUpChange))

    def _check_absent(self, target: TargetMembers, new_members: list[MemberId], now: float) -> list[MemberId]:
        """Return the new members that have not started, if a `reconfig` may complete without them now."""
        # Each running member answers within an election timeout.
        if not target.is_reconfig or now - self._change_since < self._raft.config.election_timeout:
            return []
        running = list(filter(self.is_running, new_members))
        if not self._track_catch_up(running, now) or not self._has_quorum(target.voters):
            return []
        return [member for member in new_members if member not in running]

    def _complete(self, target: TargetMembers, current: Configuration, now: float, guard: ChangeGuard) -> bytes | None:
        """Take the last step of a change. Return the command that gives up the change, or None."""
        raft = self._raft
        members = self._machine.members
        infos = _build_infos(target.infos, current, (*target.voters, *target.learners), members)
        final = Configuration(target.voters, learners=target.learners, infos=infos)
        if final == current and not target.is_reconfig:
            return None  # the change is marked as done when the configuration is applied

        if final.voters != current.voters and not self._has_quorum(final.voters):
            return self._wait_for_quorum(final.voters, now)
        self._without_quorum_since = inf
        if not guard.may_complete(target, current, now):
            return None

        loses_vote = raft.member not in target.voters
        has_attempts_left = self._leadership_transfers < LEADERSHIP_TRANSFER_ATTEMPTS
        if loses_vote and has_attempts_left and self._transfer_leadership(target, now):
            return None  # the next leader completes the change
        raft.change_members(final, now)
        return None

    def _track_catch_up(self, new_members: list[MemberId], now: float) -> bool:
        """Update the progress of the new members. Return whether all of them have caught up and support the cluster's
        feature level."""
        role = self._raft.role
        assert isinstance(role, Leader)
        committed = self._raft.commit_index
        for member in new_members:
            new_member = self._new_members.get(member)
            if new_member is None:
                new_member = self._new_members[member] = _NewMember(now, committed)
            new_member.tick(role.progress[member], committed, now, self._raft.config.election_timeout)

        levels = self._machine.feature_levels
        return all(
            self._new_members[member].is_ready and levels.announced.get(member, 0) >= levels.active
            for member in new_members
        )

    def _give_up_if_stuck(self, now: float) -> bytes | None:
        """Return the command that gives up the change if a new member is stalled, is too slow, or runs an incompatible
        release; otherwise None."""
        for member, new_member in self._new_members.items():
            fetched_at = self._snapshots.fetched_at.get(member, float("-inf"))
            incompatibility = self._machine.feature_levels.incompatibility(member)
            is_stalled = now - max(new_member.progress_at, fetched_at) >= self._change_timeout
            is_too_slow = now - new_member.since >= CATCH_UP_TIMEOUT_FACTOR * self._change_timeout
            if incompatibility or is_stalled or is_too_slow:
                return self._give_up(incompatibility or self._explain_not_ready(member, new_member, now))
        return None

    def _give_up(self, reason: str) -> bytes:
        """Return the command that reverts the requested change. The leader takes no further step of that change."""
        target = self._given_up = self._machine.members.target
        assert target is not None, "only a change in progress is given up"
        return commands.encode(bodies.GiveUpChange(target.index, reason))

    def _explain_not_ready(self, member: MemberId, new_member: _NewMember, now: float) -> str:
        """Return a message for the operator that says why a new member did not become ready."""
        role = self._raft.role
        assert isinstance(role, Leader)
        peer = role.progress[member]
        info = self._raft.configuration.info_of(member)
        waited = f"within {now - new_member.since:.0f} s"
        address = info.address if info is not None and info.address else "an unknown address"

        if problem := self._link_problem(member):
            return f"no link to member {member} at {address} {waited}: {problem}"
        if not peer.acked_round:
            return (
                f"member {member} did not answer at {address} {waited}: check the address, and that it runs there as"
                f" `coord serve --id {member} --join …` with an empty data directory"
            )
        return (
            f"member {member} did not catch up {waited}: it has {peer.match_index} of {self._raft.commit_index}"
            " entries; see its log, and whether its disk and network keep up"
        )

    def _transfer_leadership(self, target: TargetMembers, now: float) -> bool:
        """Transfer leadership to a voter that stays. Return False if no voter stays."""
        role = self._raft.role
        assert isinstance(role, Leader)
        staying = [peer for peer in role.progress.values() if peer.member in target.voters]
        staying = [peer for peer in staying if self._raft.configuration.has_vote(peer.member)]
        if not staying:
            return False

        assert self._raft.member not in target.voters, "a leader that stays completes the change itself"
        self._leadership_transfers += 1
        best, *others = sorted(staying, key=Progress.rank_as_successor, reverse=True)
        self._raft.transfer_leadership(now, best.member, [peer.member for peer in others])
        return True


def _build_infos(
    requested_infos: Iterable[MemberInfo], current: Configuration, members: Iterable[MemberId], known: Members
) -> tuple[MemberInfo, ...]:
    """Return the `MemberInfo` of each of `members`. The address is the requested address, or else the present address,
    or else the announced address. The directory id is the id that the member announced."""
    requested = {info.member: info for info in requested_infos}
    infos = []
    for member in sorted(set(members)):
        info = current.info_of(member) or MemberInfo(member, "")
        changed = requested.get(member, info)
        announced = known.announced.get(member, NOTHING_ANNOUNCED)
        address = changed.address or info.address or announced.peer
        infos.append(replace(changed, address=address, directory=announced.directory or info.directory))
    return tuple(infos)
