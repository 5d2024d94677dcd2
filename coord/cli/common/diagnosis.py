"""Whether a cluster has a quorum, and what to do about it. `coord status`, `top` and `doctor` show this diagnosis.

It is computed from the statuses of the servers that answer. These statuses also tell about the other members, through
the state of the links. So one address is enough, even if the client addresses of the other members are unknown.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from coord.cli.common.survey import clone_problem
from coord.core.status import Part, Role, ServerStatus
from coord.server.peers.handshake import AuthFailure

MAX_LAG: Final = 10_000  # entries; the members are asked at slightly different times, so a busy cluster shows some lag
MAX_SILENCE_MS: Final = 1000  # time without a message from a member to the leader; about twenty heartbeats

_ANSWERS_OF_MEMBERS: Final = frozenset(each.value for each in AuthFailure if each is not AuthFailure.NO_MEMBER)
"""Link problems which show that the other member runs."""

_RECOVER: Final = (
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
    """Number of further voters that may fail without a loss of the quorum."""

    details: tuple[str, ...] = ()
    """Observations about single members and links."""

    remedies: tuple[str, ...] = ()
    """What to do next, in this order; empty if the cluster is healthy."""

    def lines(self) -> list[str]:
        """Return the diagnosis as lines of text; no lines if there is nothing to do."""
        if not self.remedies:
            return []
        return [self.summary, *(f"  {each}" for each in self.details), *(f"next: {each}" for each in self.remedies)]


def diagnose(statuses: Sequence[ServerStatus]) -> Diagnosis:
    """Return the diagnosis for the statuses of all servers that answer. The caller has asked each member whose client
    address is in one of these statuses."""
    if not statuses:
        return Diagnosis("no server reports its status", remedies=("run `coord doctor` with the same options",))
    if all(problems := [clone_problem(status) for status in statuses]):
        return Diagnosis("no leader: each server that answers is a clone, or has moved", remedies=tuple(problems))
    cluster = _Cluster(statuses)
    if not cluster.newest.members:
        return Diagnosis(
            f"no leader: member {cluster.newest.member} has not joined a cluster yet",
            details=tuple(cluster.describe_members()),
            remedies=("check its --join, and announce it at the cluster with `coord member add`",),
        )
    has_majority = cluster.margin(cluster.running) >= 0
    return _with_leader(cluster) if has_majority and cluster.leader is not None else _without_leader(cluster)


def leader_of(statuses: Collection[ServerStatus]) -> int | None:
    """Return the leader of the newest term; None if no server knows one, or if that member says that it does not lead.

    A member that was cut off may still report the leader of an older term.
    """
    newest = max(statuses, key=lambda status: (status.term, status.leader is not None), default=None)
    if newest is None or any(each.member == newest.leader != each.leader for each in statuses):
        return None
    return newest.leader


def leader_status(statuses: Collection[ServerStatus]) -> ServerStatus | None:
    """Return the leader's own status; None if the cluster has no leader, or if the leader has not answered."""
    leader = leader_of(statuses)
    return next((status for status in statuses if status.member == leader), None)


def lag_of(status: ServerStatus, statuses: Iterable[ServerStatus]) -> int:
    """Return the number of entries that any of `statuses` reports as committed, and that `status` has not applied."""
    return max(each.commit_index for each in statuses) - status.applied_index


def describe_avoiding(statuses: Collection[ServerStatus]) -> list[str]:
    """Return a line for each member that avoids the leadership, according to the most recent of `statuses`."""
    newest = max(statuses, key=lambda status: status.applied_index, default=None)
    members = {} if newest is None else newest.members
    return [f"member {number} avoids the leadership" for number, known in members.items() if known.avoids_leadership]


def max_silence_ms(leader: ServerStatus) -> float:
    """Return the time for which a healthy member may be silent. With long round trips, heartbeats are rare."""
    return max(MAX_SILENCE_MS, leader.election_timeout_ms)


def link_problems(status: ServerStatus) -> dict[int, str]:
    """Return a message for each member that the server of `status` cannot reach, by member id."""
    return {
        number: f"member {status.member} has no link to member {number} at {known.peer}: {known.link_problem}"
        for number, known in status.members.items()
        if known.link_problem
    }


def _describe(status: ServerStatus) -> str:
    """Return a line with the id, the role, the term and the indexes of a member."""
    role = Role.RECOVERING if status.has_lost_data else status.role
    progress = f"commit index {status.commit_index}, applied index {status.applied_index}"
    return f"member {status.member}: {role} in term {status.term}, last index {status.last_index}, {progress}"


class _Cluster:
    """The combined status of all reachable servers."""

    def __init__(self, statuses: Sequence[ServerStatus]) -> None:
        self.statuses = dict(sorted({status.member: status for status in statuses}.items()))
        self.leader = leader_of(statuses)
        self.newest = max(
            statuses, key=lambda each: (bool(each.members), each.member == self.leader, each.term, each.last_index)
        )
        """The status whose list of members is used."""
        voters = {number for number, known in self.newest.members.items() if known.part is Part.VOTER}
        self.voter_sets = [voters, set(self.newest.outgoing_voters) or voters]
        """The new voters and the former voters. A quorum is a majority of both."""
        self.voters = voters.union(self.newest.outgoing_voters)
        self.recovering = {status.member for status in statuses if status.has_lost_data} & self.voters
        self.hung = {status.member for status in statuses if status.hung_disk_s} & self.voters
        self.full = {status.member for status in statuses if status.is_disk_full}
        reports = [report for status in statuses for report in status.members.items()]
        self.linked = {number for number, known in reports if known.is_linked}
        refusing = {number for number, known in reports if known.link_problem in _ANSWERS_OF_MEMBERS}
        # A frozen member keeps its links. Without a leader, only its silence at the client port shows that.
        asked = {number for number, known in reports if known.client and self.leader is None}
        self.running = self.statuses.keys() | (self.linked - asked) | refusing

    def margin(self, members: Collection[int]) -> int:
        """Return by how many voters `members` exceed a quorum; a negative number if they are no quorum."""
        return min(_margin(voters, members) for voters in self.voter_sets)

    def count_running(self) -> str:
        """Return a text such as "1 of 3 members runs", for the set of voters that has the lowest margin."""
        voters = min(self.voter_sets, key=lambda voters: _margin(voters, self.running))
        count = len(voters & self.running)
        return f"{count} of {len(voters)} member{'s' * (len(voters) != 1)} run{'s' * (count == 1)}"

    def follows_leader(self, member: int) -> bool:
        """Return whether a member is in contact with the leader. The leader knows that best."""
        own, leader = self.statuses.get(member), self.statuses.get(self.leader or 0)
        if leader is None or member not in leader.members or member == self.leader:
            return own.leader == self.leader if own is not None else member in self.linked
        known = leader.members[member]
        is_heard = known.silent_ms is not None and known.silent_ms <= max_silence_ms(leader)
        return (own is not None and own.leader == self.leader) or (known.is_linked and is_heard)

    def describe_members(self) -> Iterator[str]:
        """Yield a line for each member of a cluster without a leader."""
        for number in sorted({*self.statuses, *self.newest.members}):
            if (own := self.statuses.get(number)) is not None:
                yield _describe(own)
            elif number in self.running:
                yield f"member {number} runs; to see its term and indexes, add its client address to --servers"
            elif number in self.linked:
                yield f"member {number} keeps its links, but does not answer: it is frozen, or not reachable from here"

    def describe_links(self) -> Iterator[str]:
        """Yield a line for each link that fails. A member that does not run gets only one line."""
        reported = set()
        for status in self.statuses.values():
            for number, line in link_problems(status).items():
                if number in self.running or number not in reported:
                    reported.add(number)
                    yield line

    def advise_on_disks(self) -> Iterator[str]:
        """Yield the remedies for disks that are full or hang."""
        if self.full:
            yield f"the disk of {_named(self.full)} is full: delete znodes or other files, or enlarge the volume"
        if self.hung:
            yield f"the disk of {_named(self.hung)} hangs: check the volume, and stop no other member"

    def describe_votes(self) -> Iterator[str]:
        """Yield the reasons why the number of running servers is not the number of votes."""
        new, former = self.voter_sets
        if new != former:
            yield f"the voters are being changed: a quorum is a majority of {_named(former)}, and of {_named(new)}"
        for number in sorted(self.newest.members.keys() - self.voters):
            yield f"member {number} is a learner: it has no vote, and is not counted"
        for number in sorted(self.recovering):
            yield f"member {number} has lost data, and has no vote until a leader has restored it"


def _with_leader(cluster: _Cluster) -> Diagnosis:
    following = set(filter(cluster.follows_leader, cluster.voters))
    tolerated = max(cluster.margin(following - cluster.recovering - cluster.hung - cluster.full), 0)
    failures = f"{tolerated or 'no'} further failure{'s' * (tolerated > 1)}"
    remedies = []
    if stopped := cluster.voters - cluster.running:
        remedies.append(f"start {_named(stopped)}; `coord member replace` replaces a member that is permanently lost")
    if cut_off := (cluster.voters & cluster.running) - following:
        remedies.append(f"the leader does not hear from {_named(cut_off)}: check the network, the process and its log")
    remedies += cluster.advise_on_disks()
    if cluster.recovering:
        remedies.append(f"stop no other member until the leader has restored {_named(cluster.recovering)}")
    details = (*cluster.describe_links(), *cluster.describe_votes()) if remedies else ()
    summary = f"{cluster.count_running()}; the cluster tolerates {failures}"
    if cluster.margin(cluster.voters - cluster.full) < 0:
        summary = f"{cluster.count_running()}; writes that need space are refused"
    return Diagnosis(summary, cluster.leader, tolerated, details, tuple(remedies))


def _without_leader(cluster: _Cluster) -> Diagnosis:
    stopped, intact = cluster.voters - cluster.running, cluster.running - cluster.recovering
    summary = f"no leader: {cluster.count_running()}, but none is elected"
    if (missing := -cluster.margin(cluster.running)) > 0:
        summary = f"quorum lost: {cluster.count_running()}"
    remedies = []
    if any(link_problems(status).keys() & cluster.running for status in cluster.statuses.values()):
        remedies.append("repair the links between the running members; each line with 'has no link' has the reason")
    if stopped and not any(status.last_index for status in cluster.statuses.values()):
        remedies.append(f"start {_named(stopped)}: founding a cluster needs all initial members")
        remedies.append("in a new cluster, give each member the same --members, and its own --id")
    elif stopped and cluster.margin(intact) < 0:
        is_any_enough = 0 < missing < len(stopped) and not (cluster.recovering or cluster.newest.outgoing_voters)
        remedies.append(f"start {f'at least {missing} of ' if is_any_enough else ''}{_named(stopped)}")
        remedies.append(f"only if a majority is permanently lost: {_RECOVER}")
    elif not remedies and 2 * len(cluster.recovering) > len(cluster.voters):
        remedies.append(f"most members have lost data: restore a backup with `coord restore`, or {_RECOVER}")
    elif not remedies:
        remedies.append(
            "ask again, as an election may be under way; if not, check the network between the peer addresses,"
            " timing.election, and the logs of the members"
        )
    details = (*cluster.describe_members(), *cluster.describe_votes(), *cluster.describe_links())
    return Diagnosis(summary, details=details, remedies=(*cluster.advise_on_disks(), *remedies))


def _margin(voters: set[int], members: Collection[int]) -> int:
    return len(voters.intersection(members)) - (len(voters) // 2 + 1)


def _named(members: Iterable[int]) -> str:
    """Return the members as words.

    >>> _named([2]), _named([5, 2, 3])
    ('member 2', 'members 2, 3 and 5')
    """
    *others, last = map(str, sorted(members))
    return f"members {', '.join(others)} and {last}" if others else f"member {last}"
