"""Lists the problems of the cluster and of its rows, the worst first."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from coord.admin import RecipeKind
from coord.cli.common.diagnosis import MAX_LAG
from coord.cli.common.formatting import count
from coord.cli.common.subtree_rows import list_subtrees
from coord.cli.tui.data.rows import Row, Trouble
from coord.cli.tui.data.view import ClusterView, MemberView
from coord.core.status import Role


class Problem(NamedTuple):
    """One line of the list of problems."""

    subject: str
    text: str
    is_urgent: bool = False

    row: Row | None = None
    """The row that is in trouble; None for a problem of the servers."""

    @property
    def id(self) -> str:
        return f"problem {self.subject if self.row is None else self.row.id}"


def find_problems(view: ClusterView, rows: Iterable[Row]) -> list[Problem]:
    """Return the problems of the servers and of these rows, the worst first."""
    problems = []
    if view.members and not view.answering_count:
        problems.append(Problem("cluster", "no server reports its status", is_urgent=True))
    elif view.diagnosis is not None:
        problems.append(Problem("cluster", view.diagnosis.summary, is_urgent=view.leader is None))

    troubled = [row for row in rows if row.trouble]
    troubled.sort(key=lambda row: (min(row.trouble), -_measure_severity(view, row), row.subject))
    for row in troubled:
        text = "; ".join(row.trouble.values())
        problems.append(Problem(row.subject, text, Trouble.EXPIRING in row.trouble, row))

    problems += _find_server_problems(view)
    return sorted(problems, key=lambda problem: not problem.is_urgent)


def _measure_severity(view: ClusterView, row: Row) -> float:
    """Return a number that ranks the rows whose worst trouble is of the same kind. Higher is worse."""
    match min(row.trouble):
        case Trouble.EXPIRING:
            return float("inf") if row.kind is RecipeKind.ELECTION else len(row.waiters)
        case Trouble.TIMEOUTS if row.overload:
            return row.overload.timeouts
        case Trouble.QUOTA if row.quota:
            return row.quota.fraction
        case Trouble.DEAD_LETTERS:
            return row.summary.dead_letters
        case Trouble.LONG_WAIT:
            return view.age(row.waiters[0]) if row.waiters else row.summary.oldest_due_age
        case _:
            return view.longest_hold(row)


def _find_server_problems(view: ClusterView) -> Iterator[Problem]:
    for member in view.members:
        if text := describe_member_trouble(member):
            yield Problem(member.address if member.number is None else f"member {member.number}", text)

    subtrees, _ = list_subtrees(view.statuses, view.chroot)
    for subtree in subtrees:
        if subtree.has_trouble:
            yield Problem(subtree.path, subtree.state)


def describe_member_trouble(member: MemberView) -> str | None:
    """Return what is wrong with a member; None for a healthy member."""
    status = member.status
    if status is None:
        return member.why_silent
    if status.is_disk_full:
        return "its disk is full"
    if status.hung_disk_s:
        return "its disk hangs"
    if status.role not in (Role.LEADER, Role.FOLLOWER, Role.LEARNER):
        return "follows no leader"
    if member.lag > MAX_LAG:
        return f"{count(member.lag)} entries behind"
    return None
