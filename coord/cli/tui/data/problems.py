"""Lists the problems of the cluster and of its rows, the worst first."""

from collections import defaultdict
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
        return f"problem {self.subject}" if self.row is None else identify_problem(self.row)


def identify_problem(row: Row) -> str:
    return f"problem {row.id}"


def find_problems(view: ClusterView, rows: Iterable[Row]) -> list[Problem]:
    """Return the problems of the servers and of these rows, the worst first."""
    problems = []
    if view.members and not view.answering_count:
        problems.append(Problem("cluster", "no server reports its status", is_urgent=True))
    elif view.diagnosis is not None:
        problems.append(Problem("cluster", view.diagnosis.summary, is_urgent=view.leader is None))

    for row in _rank_troubled(view, _merge_silent_sessions(view, rows)):
        text = "; ".join(row.trouble.values())
        is_urgent = Trouble.NO_LEADER in row.trouble or Trouble.EXPIRING in row.trouble
        problems.append(Problem(row.subject, text, is_urgent, row))

    problems += _find_server_problems(view)
    return sorted(problems, key=lambda problem: not problem.is_urgent)


def _rank_troubled(view: ClusterView, rows: Iterable[Row]) -> list[Row]:
    """Return the rows that are in trouble, the worst first."""
    troubled = [row for row in rows if row.trouble]
    return sorted(troubled, key=lambda row: (min(row.trouble), -_measure_severity(view, row), row.subject))


def _merge_silent_sessions(view: ClusterView, rows: Iterable[Row]) -> Iterator[Row]:
    """Yield the rows, with each session's missed renewal only in its most important row. Other trouble stays."""
    by_session: defaultdict[int, list[Row]] = defaultdict(list)
    for row in rows:
        if Trouble.EXPIRING in row.trouble:
            by_session[row.holders[0].lease.lease_id].append(row)
        else:
            yield row

    for expiring in by_session.values():
        first, *others = _rank_troubled(view, expiring)
        trouble = dict(first.trouble)
        if others:
            trouble[Trouble.EXPIRING] += f" (this and {count(len(others))} more)"
        yield first._replace(trouble=trouble)
        for row in others:
            trouble = dict(row.trouble)
            del trouble[Trouble.EXPIRING]
            yield row._replace(trouble=trouble)


def _measure_severity(view: ClusterView, row: Row) -> float:
    """Return a number that ranks the rows whose worst trouble is of the same kind. Higher is worse."""
    match min(row.trouble):
        case Trouble.EXPIRING if row.kind is RecipeKind.ZNODE:
            return -1
        case Trouble.EXPIRING:
            return float("inf") if row.kind is RecipeKind.ELECTION else len(row.waiters)
        case Trouble.TIMEOUTS if row.overload:
            return row.overload.timeouts
        case Trouble.QUOTA if row.quota:
            return row.quota.fraction
        case Trouble.DEAD_LETTERS:
            return row.summary.dead_letters
        case Trouble.LONG_WAIT:
            return view.longest_wait(row) if row.waiters else row.summary.oldest_due_age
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
