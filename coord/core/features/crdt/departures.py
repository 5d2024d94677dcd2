"""Makes the removal of a member wait until that member has handed over its writes
(`coord.core.features.crdt.exchange`).

A change that the operator has forced does not wait for a member that is down, and waits for the other leaving members
at most `member_change_timeout`. Any other change is given up in these cases, so that it loses no write.
"""

from math import inf

from coord.core.raft import Configuration, MemberId
from coord.core.raft.leader import Leader
from coord.core.replica.context import ReplicaContext
from coord.core.replica.leadership.membership_changes import ChangeGuard
from coord.core.state.cluster.members import TargetMembers


class Departures(ChangeGuard):
    """The leader's view of the members that a change removes."""

    def __init__(self, context: ReplicaContext) -> None:
        self._raft = context.raft
        self._machine = context.machine
        self._change_timeout = context.config.timing.member_change_timeout
        self._waiting_since: dict[tuple[int, int], float] = {}
        """Time since which a change waits only for hand-overs, by the term and the log index of the change. Only the
        newest change is kept."""

    def find_reason_to_give_up(
        self, target: TargetMembers, current: Configuration, now: float, *, has_new_members: bool
    ) -> str:
        # Giving up also removes the new members, which may have received much data by now.
        timeout = self._change_timeout if has_new_members else self._raft.config.election_timeout
        for member, silence in self._find_missing_hand_overs(target, current, now).items():
            if silence >= timeout:
                return (
                    f"member {member} is down or partitioned, and may have writes to CRDT subtrees that no other "
                    "member has: start it first, or repeat the command with --force, which discards these writes"
                )
            if now - self._waiting_since.get((self._raft.term, target.index), inf) >= self._change_timeout:
                return (
                    f"member {member} has writes to CRDT subtrees that were not merged within"
                    f" {self._change_timeout:g} s: start the members that are down and check its disk, or use `--force`"
                )
        return ""

    def may_complete(self, target: TargetMembers, current: Configuration, now: float) -> bool:
        """Return whether all leaving members have handed over their writes, or a forced change has waited long enough.

        The first call that finds a missing hand-over starts the timeout.
        """
        silences = self._find_missing_hand_overs(target, current, now).values()
        if not silences:
            return True

        change = self._raft.term, target.index
        since = self._waiting_since.get(change, now)
        self._waiting_since = {change: since}

        are_all_silent = min(silences) >= self._raft.config.election_timeout
        return not target.needs_hand_over and (are_all_silent or now - since >= self._change_timeout)

    def _find_missing_hand_overs(
        self, target: TargetMembers, current: Configuration, now: float
    ) -> dict[MemberId, float]:
        """Return the leaving members that may have unmerged writes, with the seconds since their last answer."""
        policies = self._machine.indexes.policies
        role = self._raft.role

        if policies is None or not policies.types:
            return {}
        assert isinstance(role, Leader), "only the leader changes the members"

        leaving = set(current.members).difference(target.voters, target.learners)
        silences = {}
        for member in sorted(leaving):
            if self._machine.merging.find_hand_over(member).leaves_at != target.index:
                peer = role.progress.get(member)
                silences[member] = 0.0 if peer is None else now - peer.contact
        return silences
