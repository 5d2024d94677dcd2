"""`coord status`: the status that each member of a cluster reports."""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import click
import trio
from rich.console import RenderableType
from rich.text import Text

from coord.cli.common.cluster import ClusterOptions, connection_options
from coord.cli.common.exit_codes import ExitCode
from coord.cli.common.lines import print_lines
from coord.cli.common.tables import PlainTable
from coord.cli.common.unfiltered import read_unfiltered
from coord.tui.readers import state_of
from coord.tui.subtrees import subtree_rows
from coord_client import Client
from coord_client.members import member_addresses, members_to_ask
from coord_protocol.address import Address
from coord_protocol.errors import CoordError, OperationTimeout
from coord_protocol.status import ReaderState, Role, ServerStatus, encode_json

STATUS_TIMEOUT: Final = 2.0  # seconds; timeout of the session in which one server is asked
OTHER_CLUSTER: Final = "other cluster"


@dataclass(slots=True)
class StatusAnswer:
    """Status of the server at `address`, or the reason why its status is unknown."""

    address: Address
    status: ServerStatus | None = None
    why_no_status: str = "no answer"
    """Short text that the table shows in place of the role if `status` is None."""

    problem: str = ""
    """Full message about this server, which is printed below the table; "" if there is no problem."""

    first_answer: trio.Event = field(default_factory=trio.Event)
    """Set when the first request was answered or has failed."""


@click.command(name="status")
@click.option("--json", "as_json", is_flag=True, help="Print everything that the servers report, as JSON.")
@connection_options
def status(cluster: ClusterOptions, *, as_json: bool) -> None:
    """Show the members of a cluster: the leader, lagging members, and those that do not answer.

    The command opens one session at each server, and the counts of sessions include these. Exits with 1 if no server
    knows a leader, or if a server belongs to another cluster.
    """
    answers = trio.run(ask_cluster, cluster)
    leader = leader_of(answers)
    if as_json:
        click.echo(encode_json({"leader": leader, "servers": [_document(answer) for answer in answers]}))
    else:
        table(answers).print()
        print_readers(statuses_of(answers))
        print_subtrees(statuses_of(answers))
        print_lines(answer.problem for answer in answers if answer.problem)
        if unfinished := unfinished_upgrade(answers):
            click.echo(unfinished)
    if leader is None or any(answer.why_no_status == OTHER_CLUSTER for answer in answers):
        raise SystemExit(ExitCode.NO)


async def ask_cluster(cluster: ClusterOptions) -> list[StatusAnswer]:
    """Ask the given servers, and the other members that they know.

    Each server is asked twice. Opening a session adds a log entry, which would make the servers that answered earlier
    seem to lag. So all servers are asked again at the same moment, after all sessions are open.
    """
    all_have_answered = trio.Event()
    answers: list[StatusAnswer] = []

    async def ask_all(addresses: Iterable[Address]) -> None:
        new_answers = [StatusAnswer(address) for address in addresses]
        answers.extend(new_answers)
        for answer in new_answers:
            nursery.start_soon(_ask, cluster, answer, all_have_answered)
        for answer in new_answers:
            await answer.first_answer.wait()

    async with trio.open_nursery() as nursery:
        await ask_all(dict.fromkeys(cluster.addresses))
        cluster_id = _main_cluster_id(statuses_of(answers))
        _exclude_other_clusters(answers, cluster_id)
        await ask_all(members_to_ask(statuses_of(answers), cluster.addresses))
        all_have_answered.set()
    _exclude_other_clusters(answers, cluster_id)
    return answers


def _main_cluster_id(statuses: Sequence[ServerStatus]) -> str | None:
    """Return the cluster id that most servers report, or None if no server reports one.

    In a tie, the cluster with more members wins, and then the cluster of the first server.
    """
    servers: Counter[str | None] = Counter(status.cluster_id for status in statuses if status.cluster_id is not None)
    if not servers:
        return None
    return max(statuses, key=lambda status: (servers[status.cluster_id], len(status.members))).cluster_id


def _exclude_other_clusters(answers: Iterable[StatusAnswer], cluster_id: str | None) -> None:
    """Replace each status from another cluster by a problem: its terms, indexes and members cannot be compared."""
    for answer in answers:
        if cluster_id is not None and answer.status is not None and answer.status.cluster_id not in (None, cluster_id):
            answer.problem = (
                f"{answer.address}: belongs to cluster {answer.status.cluster_id}, not to {cluster_id}; correct"
                " --servers, or if it should be a member, start it with an empty data directory and --join"
            )
            answer.status, answer.why_no_status = None, OTHER_CLUSTER


async def _ask(cluster: ClusterOptions, answer: StatusAnswer, all_have_answered: trio.Event) -> None:
    """Fill in `answer` with the status of one server. Ask again when `all_have_answered` is set."""
    try:
        async with cluster.at(answer.address).connect(session_timeout=STATUS_TIMEOUT) as client:
            answer.status = await client.status()
            answer.first_answer.set()
            await all_have_answered.wait()
            answer.status = await read_unfiltered(client, Client.status, lambda status: status.is_filtered)
    except OperationTimeout as error:
        answer.problem = str(error)
        if await cluster.is_up(answer.address):
            answer.why_no_status = "no leader"
    except CoordError as error:
        answer.problem = f"{answer.address}: {error}"
    finally:
        answer.first_answer.set()


def leader_of(answers: Iterable[StatusAnswer]) -> int | None:
    """Return the leader of the highest term for which a server knows a leader, or None."""
    leaders = {status.term: status.leader for status in statuses_of(answers) if status.leader is not None}
    return leaders[max(leaders)] if leaders else None


def statuses_of(answers: Iterable[StatusAnswer]) -> list[ServerStatus]:
    return [answer.status for answer in answers if answer.status is not None]


def print_readers(statuses: Sequence[ServerStatus]) -> None:
    """Print the reader processes, if there are any."""
    shown = PlainTable("member", "reader", "state", caption="up to 250 ms old; the numbers of a member include these")
    shown.add_number_columns("pid", "applied", "connections", "watches", "requests", "restarts")
    for member, readers in sorted({status.member: status.readers for status in statuses}.items()):
        for each in readers:
            state = Text(state_of(each), style="" if each.state is ReaderState.SERVING else "bold red")
            numbers = each.pid or "", each.applied_index, each.connections, each.watches, each.requests, each.restarts
            shown.add_row(str(member), str(each.number), state, *map(str, numbers))
    if shown.row_count:
        shown.print()


def print_subtrees(statuses: Sequence[ServerStatus]) -> None:
    """Print the subtrees with a policy, if there are any."""
    rows, more = subtree_rows(statuses)
    if rows:
        shown = PlainTable("subtree", "policy", "state")
        for row in rows:
            shown.add_row(row.path, row.policy, Text(row.state, style="bold red" if row.has_trouble else ""))
        shown.print()
    if more:
        click.echo(f"and {more} more subtrees with a policy: see `coord policy list`")


def unfinished_upgrade(answers: Iterable[StatusAnswer]) -> str:
    """Return a message that names the members that still block the leader's newest feature level, or "" if none
    does."""
    for answer in answers:
        if answer.status is not None and answer.status.feature_level.waits_for:
            level = answer.status.feature_level
            return (
                f"level {level.in_force} is in force; {level.known} waits for"
                f" {'member' if len(level.waits_for) == 1 else 'members'} {', '.join(map(str, level.waits_for))}"
                " to run this release"
            )
    return ""


def table(answers: Sequence[StatusAnswer]) -> PlainTable:
    """Return a table with a row for each server, sorted by member id.

    The lag is the number of entries by which a server's applied index is behind the highest commit index. The level is
    the highest feature level that the server's release supports.
    """
    statuses = {answer.address: answer.status for answer in answers if answer.status is not None}
    committed = max((status.commit_index for status in statuses.values()), default=0)
    members = {address: member for member, address in member_addresses(statuses_of(answers)).items()}
    members |= {address: status.member for address, status in statuses.items()}
    shown = PlainTable("member", "address", "role", "release")
    shown.add_number_columns("level", "term", "commit", "applied", "lag", "sessions", "leases", "connections")
    for answer in sorted(answers, key=lambda answer: members.get(answer.address, math.inf)):
        member = str(members.get(answer.address, "?"))
        shown.add_row(member, str(answer.address), *_cells(answer, committed))
    return shown


def _cells(answer: StatusAnswer, committed: int) -> list[RenderableType]:
    status = answer.status
    if status is None:
        return [Text(answer.why_no_status, style="bold red")]
    role = Text(status.role, style="bold cyan" if status.role is Role.LEADER else "")
    progress = (status.term, status.commit_index, status.applied_index, committed - status.applied_index)
    counts = (status.sessions, status.leases, status.connections)
    return [role, status.version, *map(str, (status.feature_level.known, *progress, *counts))]


def _document(answer: StatusAnswer) -> dict[str, Any]:
    return {"address": str(answer.address), "status": answer.status, "problem": answer.problem or None}
