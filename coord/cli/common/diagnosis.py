"""Whether a cluster has a quorum, and what to do about it. `coord status`, `top` and `doctor` show this diagnosis.

It is computed from the statuses of the servers that answer. Each status also describes the server's links to the other
members, so one address is enough even if the client addresses of the other members are unknown.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from coord.cli.common.formatting import format_members
from coord.cli.common.survey import find_clone_problem
from coord.core.status import Part, Role, ServerStatus
from coord.server.peers.handshake import AuthFailure

MAX_LAG: Final = 10_000  # entries; the members are asked at slightly different times, so a busy cluster shows some lag
MAX_SILENCE_MS: Final = 1000  # time without a message from a member to the leader; about twenty heartbeats

_PROBLEMS_OF_RUNNING_MEMBERS: Final = frozenset(
    failure.value for failure in AuthFailure if failure is not AuthFailure.NO_MEMBER
)
"""Link problems which prove that the other member is running, because it has answered."""

_RECOVERY_ADVICE: Final = (
    "stop the remaining members, and make a new cluster of their directories with `coord restore DIRECTORY`"
)


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The state of a cluster's quorum, in sentences for the operator."""

    summary: str
    """One line, such as "quorum lost: 1 of 3 members runs". It counts only the members with a vote."""

    leader: int | None = None
    """Member id of the leader; None if the cluster accepts no writes."""

    tolerated_failures: int = 0
    """Number of further voters that may fail without quorum loss."""

    details: tuple[str, ...] = ()
    """Observations about single members and links."""

    remedies: tuple[str, ...] = ()
    """What to do next, in this order; empty if the cluster is healthy, and never empty without a leader."""

    @property
    def headline(self) -> str:
        """The part of `summary` before its colon, such as "quorum lost" or "no leader"."""
        return self.summary.partition(":")[0]

    def lines(self) -> list[str]:
        """Return the diagnosis as lines of text; no lines if there is nothing to do."""
        if not self.remedies:
            return []
        details = [f"  {detail}" for detail in self.details]
        remedies = [f"next: {remedy}" for remedy in self.remedies]
        return [self.summary, *details, *remedies]


def diagnose(statuses: Sequence[ServerStatus]) -> Diagnosis:
    """Return the diagnosis for the statuses of all servers that answer.

    The caller must have asked every member whose client address appears in one of these statuses.
    """
    if not statuses:
        return Diagnosis("no server reports its status", remedies=("run `coord doctor` with the same options",))

    clone_problems = [problem for status in statuses if (problem := find_clone_problem(status))]
    if len(clone_problems) == len(statuses):
        return Diagnosis("no leader: each server that answers is a clone, or has moved", remedies=tuple(clone_problems))

    cluster = _Cluster(statuses)
    if not cluster.newest.members:
        return Diagnosis(
            f"no leader: member {cluster.newest.member} has not joined a cluster yet",
            details=tuple(cluster.describe_members()),
            remedies=("check its --join, and announce it at the cluster with `coord member add`",),
        )

    has_majority = cluster.spare_votes(cluster.running) >= 0
    if has_majority and cluster.leader is not None:
        return _diagnose_with_leader(cluster)
    return _diagnose_without_leader(cluster)


def find_leader(statuses: Collection[ServerStatus]) -> int | None:
    """Return the leader of the newest term; None if no server knows one, or if that member says that it does not lead.

    A partitioned member may still report the leader of an older term.
    """
    newest = max(statuses, key=lambda status: (status.term, status.leader is not None), default=None)
    if newest is None:
        return None
    for status in statuses:
        if status.member == newest.leader and status.leader != status.member:
            return None
    return newest.leader


def find_leader_status(statuses: Collection[ServerStatus]) -> ServerStatus | None:
    """Return the leader's own status; None if the cluster has no leader, or if the leader has not answered."""
    leader = find_leader(statuses)
    for status in statuses:
        if status.member == leader:
            return status
    return None


def compute_lag(status: ServerStatus, statuses: Iterable[ServerStatus]) -> int:
    """Return the number of entries that any of `statuses` reports as committed, and that `status` has not applied."""
    return max(other.commit_index for other in statuses) - status.applied_index


def describe_leadership_avoidance(statuses: Collection[ServerStatus]) -> list[str]:
    """Return a line for each member that avoids the leadership, according to the most recent of `statuses`."""
    newest = max(statuses, key=lambda status: status.applied_index, default=None)
    if newest is None:
        return []
    avoiding = [member_id for member_id, member in newest.members.items() if member.avoids_leadership]
    return [f"member {member_id} avoids the leadership" for member_id in avoiding]


def max_silence_ms(leader: ServerStatus) -> float:
    """Return the time for which a healthy member may be silent. With long round trips, heartbeats are rare."""
    return max(MAX_SILENCE_MS, leader.election_timeout_ms)


def describe_link_problems(status: ServerStatus) -> dict[int, str]:
    """Return a message for each member that the server of `status` cannot reach, by member id."""
    return {
        number: f"member {status.member} has no link to member {number} at {known.peer}: {known.link_problem}"
        for number, known in status.members.items()
        if known.link_problem
    }


def _describe_member(status: ServerStatus) -> str:
    """Return a line with the id, the role, the term and the indexes of a member."""
    role = Role.RECOVERING if status.has_lost_data else status.role
    progress = f"commit index {status.commit_index}, applied index {status.applied_index}"
    return f"member {status.member}: {role} in term {status.term}, last index {status.last_index}, {progress}"


class _Cluster:
    """The combined status of all reachable servers."""

    def __init__(self, statuses: Sequence[ServerStatus]) -> None:
        by_member = {status.member: status for status in statuses}
        self.statuses = dict(sorted(by_member.items()))
        self.leader = find_leader(statuses)
        self.newest = max(statuses, key=self._rank_member_list)
        """The status whose list of members is used."""

        voters = {number for number, member in self.newest.members.items() if member.part is Part.VOTER}
        former_voters = set(self.newest.outgoing_voters) or voters
        self.voter_sets = [voters, former_voters]
        """The new voters and the former voters. A quorum is a majority of both."""
        self.voters = voters | former_voters

        self.recovering = {status.member for status in statuses if status.has_lost_data} & self.voters
        self.hung = {status.member for status in statuses if status.hung_disk_s} & self.voters
        self.full = {status.member for status in statuses if status.is_disk_full}

        # A member is running if it has answered this command, has a link to a server that has, or has refused such a
        # link.
        reports = [report for status in statuses for report in status.members.items()]
        self.linked = {number for number, member in reports if member.is_linked}
        refusing = {number for number, member in reports if member.link_problem in _PROBLEMS_OF_RUNNING_MEMBERS}
        presumed_running = self.linked
        if self.leader is None:
            # A frozen member keeps its links. Without a leader, only its silence at the client port reveals it, so a
            # link proves nothing about a member that was asked there.
            asked = {number for number, member in reports if member.client}
            presumed_running = self.linked - asked
        self.running = self.statuses.keys() | presumed_running | refusing

    def _rank_member_list(self, status: ServerStatus) -> tuple[bool, bool, int, int]:
        """Return a sort key that is highest for the status with the most reliable list of members."""
        has_joined = bool(status.members)
        is_leader = status.member == self.leader
        return has_joined, is_leader, status.term, status.last_index

    def spare_votes(self, members: Collection[int]) -> int:
        """Return by how many voters `members` exceed a quorum; a negative number if they are not a quorum."""
        return min(_spare_votes(voters, members) for voters in self.voter_sets)

    def describe_running(self) -> str:
        """Return a text such as "1 of 3 members runs", for the set of voters that has the fewest spare votes."""
        voters = min(self.voter_sets, key=lambda voters: _spare_votes(voters, self.running))
        count = len(voters & self.running)
        noun = "member" if len(voters) == 1 else "members"
        verb = "runs" if count == 1 else "run"
        return f"{count} of {len(voters)} {noun} {verb}"

    def follows_leader(self, member: int) -> bool:
        """Return whether a member is in contact with the leader, according to the member or to the leader."""
        own_status = self.statuses.get(member)
        if own_status is not None and own_status.leader == self.leader:
            return True

        leader = self.statuses.get(self.leader or 0)
        if leader is None or member not in leader.members or member == self.leader:
            # There is no report from the leader, so a member that has not answered is judged by its links.
            return own_status is None and member in self.linked

        report = leader.members[member]
        is_heard = report.silent_ms is not None and report.silent_ms <= max_silence_ms(leader)
        return report.is_linked and is_heard

    def describe_members(self) -> Iterator[str]:
        """Yield a line for each member of a cluster without a leader."""
        for number in sorted({*self.statuses, *self.newest.members}):
            if (own := self.statuses.get(number)) is not None:
                yield _describe_member(own)
            elif number in self.running:
                yield f"member {number} runs; to see its term and indexes, add its client address to --servers"
            elif number in self.linked:
                yield f"member {number} keeps its links, but does not answer: it is frozen, or not reachable from here"

    def describe_links(self) -> Iterator[str]:
        """Yield a line for each link that fails. A member that does not run gets only one line."""
        reported = set()
        for status in self.statuses.values():
            for number, line in describe_link_problems(status).items():
                if number in self.running or number not in reported:
                    reported.add(number)
                    yield line

    def advise_on_disks(self) -> Iterator[str]:
        """Yield the remedies for disks that are full or hang."""
        if self.full:
            names = format_members(self.full)
            yield f"the disk of {names} is full: delete znodes or other files, or enlarge the volume"
        if self.hung:
            yield f"the disk of {format_members(self.hung)} hangs: check the volume, and stop no other member"

    def describe_votes(self) -> Iterator[str]:
        """Yield the reasons why the number of running servers is not the number of votes."""
        new, former = self.voter_sets
        if new != former:
            majorities = f"a majority of {format_members(former)}, and of {format_members(new)}"
            yield f"the voters are being changed: a quorum is {majorities}"
        for number in sorted(self.newest.members.keys() - self.voters):
            yield f"member {number} is a learner: it has no vote, and is not counted"
        for number in sorted(self.recovering):
            yield f"member {number} has lost data, and has no vote until a leader has restored it"


def _diagnose_with_leader(cluster: _Cluster) -> Diagnosis:
    following = {member for member in cluster.voters if cluster.follows_leader(member)}
    healthy = following - cluster.recovering - cluster.hung - cluster.full
    tolerated = max(cluster.spare_votes(healthy), 0)

    remedies = []
    if stopped := cluster.voters - cluster.running:
        names = format_members(stopped)
        remedies.append(f"start {names}; `coord member replace` replaces a member that is permanently lost")
    if partitioned := (cluster.voters & cluster.running) - following:
        names = format_members(partitioned)
        remedies.append(f"the leader does not hear from {names}: check the network, the process and its log")
    remedies += cluster.advise_on_disks()
    if cluster.recovering:
        remedies.append(f"stop no other member until the leader has restored {format_members(cluster.recovering)}")

    if cluster.spare_votes(cluster.voters - cluster.full) < 0:
        outlook = "writes that need space are refused"
    elif tolerated == 0:
        outlook = "the cluster tolerates no further failure"
    elif tolerated == 1:
        outlook = "the cluster tolerates 1 further failure"
    else:
        outlook = f"the cluster tolerates {tolerated} further failures"

    summary = f"{cluster.describe_running()}; {outlook}"
    details = (*cluster.describe_links(), *cluster.describe_votes()) if remedies else ()
    return Diagnosis(summary, cluster.leader, tolerated, details, tuple(remedies))


def _diagnose_without_leader(cluster: _Cluster) -> Diagnosis:
    if cluster.spare_votes(cluster.running) < 0:
        summary = f"quorum lost: {cluster.describe_running()}"
    else:
        summary = f"no leader: {cluster.describe_running()}, but none is elected"

    details = (*cluster.describe_members(), *cluster.describe_votes(), *cluster.describe_links())
    remedies = (*cluster.advise_on_disks(), *_advise_on_election(cluster))
    return Diagnosis(summary, details=details, remedies=remedies)


def _advise_on_election(cluster: _Cluster) -> list[str]:
    """Return what the operator can do so that the cluster elects a leader."""
    statuses = cluster.statuses.values()
    remedies = []
    if any(describe_link_problems(status).keys() & cluster.running for status in statuses):
        remedies.append("repair the links between the running members; each line with 'has no link' has the reason")

    # A new cluster needs all its members. An existing cluster needs only a quorum of members that have their data.
    stopped = cluster.voters - cluster.running
    intact = cluster.running - cluster.recovering
    is_new_cluster = not any(status.last_index for status in statuses)
    if stopped and is_new_cluster:
        remedies.append(f"start {format_members(stopped)}: founding a cluster needs all initial members")
        remedies.append("in a new cluster, give each member the same --members, and its own --id")
    elif stopped and cluster.spare_votes(intact) < 0:
        remedies.append(_advise_on_starting(cluster, stopped))
        remedies.append(f"only if a majority is permanently lost: {_RECOVERY_ADVICE}")
    if remedies:
        return remedies

    # Neither broken links nor stopped members explain why there is no leader.
    if 2 * len(cluster.recovering) > len(cluster.voters):
        return [f"most members have lost data: restore a backup with `coord restore`, or {_RECOVERY_ADVICE}"]
    return [
        "ask again, as an election may be under way; if not, check the network between the peer addresses,"
        " timing.election, and the logs of the members"
    ]


def _advise_on_starting(cluster: _Cluster, stopped: set[int]) -> str:
    """Return the advice to start the `stopped` voters, or only as many of them as a quorum needs."""
    missing_votes = -cluster.spare_votes(cluster.running)
    are_interchangeable = not cluster.recovering and not cluster.newest.outgoing_voters
    verb = "resume or restart" if stopped & cluster.linked else "start"  # a frozen process still holds its ports
    if are_interchangeable and 0 < missing_votes < len(stopped):
        return f"{verb} at least {missing_votes} of {format_members(stopped)}"
    return f"{verb} {format_members(stopped)}"


def _spare_votes(voters: set[int], members: Collection[int]) -> int:
    quorum_size = len(voters) // 2 + 1
    return len(voters.intersection(members)) - quorum_size
