"""`coord member`: list the cluster's members, and change them while the cluster serves."""

from collections.abc import Sequence
from typing import Final

import click
import trio
from rich.console import Console
from rich.text import Text

from coord.admin import Admin
from coord.admin.four_letter_words import open_socket
from coord.cli.common.cluster import PATIENCE, ClusterOptions, cluster_options, connection_options, json_option
from coord.cli.common.diagnosis import describe_avoiding, diagnose, leader_status, link_problems
from coord.cli.common.exit_codes import ExitCode, Failure, exit_code_of
from coord.cli.common.lines import print_lines
from coord.cli.common.parameters import Parsed
from coord.cli.common.survey import (
    StatusAnswer,
    StatusReader,
    ask_cluster,
    ask_server,
    describe_problems,
    exit_code_without_status,
    member_addresses,
    statuses_of,
)
from coord.cli.common.tables import PlainTable
from coord.core.raft.membership import MAX_MEMBER_ID
from coord.core.status import HistoryCopy, Part, ServerStatus, encode_json
from coord_client import Client
from coord_protocol.address import Address
from coord_protocol.dns import describe
from coord_protocol.errors import CoordError
from coord_protocol.extensions import JoiningMember
from coord_protocol.printable import printable

POLL_INTERVAL: Final = 0.1  # seconds between status requests; each step of a change takes at least one heartbeat
COPY_POLL_INTERVAL: Final = 0.5  # seconds; each request opens a connection
CONNECT_TIMEOUT: Final = 2.0  # seconds to try a new peer address

MEMBER: Final = click.IntRange(min=1, max=MAX_MEMBER_ID)
address_argument = click.argument("address", type=Parsed("HOST:PEERPORT", lambda text: str(Address.parse(text))))
wait_option = click.option(
    "--no-wait",
    is_flag=True,
    help="Do not wait for a copy of the history, or for the end of the change; it may still be aborted.",
)
force_option = click.option(
    "--force",
    is_flag=True,
    help="Continue even if the old member is down. CRDT writes that only this member has are lost.",
)


@click.group()
def member() -> None:
    """List, add, remove and replace members while the cluster serves.

    Only one change can run at a time. A new member first receives the state, and becomes a voter automatically when it
    has caught up. If the new member never connects, the change is aborted and nothing is lost. A change is also
    aborted if too few of the remaining voters run to form a quorum.

    A cluster keeps at least two voters, and a single server gets no other members: see `coord restore DIRECTORY`.

    Changes are only for operators. The server's user and root are operators on the server's machine. Elsewhere, use
    the operator's profile, or set COORD_AUTH=digest:super:PASSWORD, with COORD_PROFILE in place of --profile.
    """


@member.command(name="list")
@json_option
@connection_options
def list_members(cluster: ClusterOptions, *, as_json: bool) -> None:
    """List the members: role, addresses, and how many log entries each lags behind."""
    answers = _survey(cluster)
    statuses = statuses_of(answers)
    diagnosis = diagnose(statuses)
    leader = diagnosis.leader
    # Prefer the leader's status: only the leader knows how much of the log each other member has.
    status = leader_status(statuses) or statuses[0]
    if as_json:
        click.echo(encode_json({"leader": leader, "members": status.members, "change": status.change}))
        return
    _table(status, leader).print()
    print_lines(diagnosis.lines() if leader is None else link_problems(status).values())
    print_lines(describe_avoiding(statuses))
    if status.change.doing:
        print_lines([f"in progress: {status.change.doing}"])
    elif status.change.failure:
        print_lines([f"the last change was aborted: {status.change.failure}"])


def _survey(cluster: ClusterOptions) -> list[StatusAnswer]:
    """Return the answers of all members. Raises `Failure` if no server reports its status."""
    answers = trio.run(ask_cluster, cluster.addresses, cluster.status_of)
    if not statuses_of(answers):
        raise Failure("; ".join(describe_problems(answers)), exit_code_without_status(answers))
    return answers


def _table(status: ServerStatus, leader: int | None) -> PlainTable:
    shown = PlainTable("member", "part", "peer address", "client address")
    shown.add_number_columns("lag")
    for number, known in status.members.items():
        is_leader = number == leader
        part = Text("leader" if is_leader else known.part, style="bold cyan" if is_leader else "")
        lag = "?" if known.match_index is None else str(max(0, status.commit_index - known.match_index))
        shown.add_row(str(number), part, known.peer, known.client, lag)
    return shown


@member.command()
@click.argument("id", type=MEMBER)
@address_argument
@click.option("--learner", is_flag=True, help="Keep the member a learner without a vote: a read replica.")
@wait_option
@cluster_options
def add(cluster: ClusterOptions, *, id: int, address: str, learner: bool, no_wait: bool) -> None:
    """Add member ID, which other members reach at HOST:PEERPORT.

    Start its server there, before or after this command, with an empty data directory and the address of any member:
    `coord serve --id ID --peer HOST:PEERPORT --join HOST:PEERPORT`. To make a learner a voter, add it again.
    """
    done = f"member {id} is a learner" if learner else f"member {id} has a vote"
    _change(cluster, [JoiningMember(id, address, learner)], [], no_wait=no_wait, done=done)


@member.command()
@click.argument("id", type=MEMBER)
@wait_option
@force_option
@cluster_options
def remove(cluster: ClusterOptions, *, id: int, no_wait: bool, force: bool) -> None:
    """Remove member ID. If it is the leader, it transfers leadership first.

    The command first waits until no other member copies the history. Stop the member's server afterwards. Its data
    directory cannot be used again: to add the member again, start it with an empty directory.
    """
    _change(cluster, [], [id], no_wait=no_wait, force=force, done=f"member {id} is removed; stop its server")


@member.command()
@click.argument("old", type=MEMBER)
@click.argument("new", type=MEMBER)
@address_argument
@wait_option
@force_option
@cluster_options
def replace(cluster: ClusterOptions, *, old: int, new: int, address: str, no_wait: bool, force: bool) -> None:
    """Replace member OLD with member NEW at HOST:PEERPORT, in one step, once NEW has caught up.

    Start NEW with an empty data directory and --join, as for `coord member add`. OLD may be down: see --force.
    The command returns when NEW has also copied the history.
    """
    done = f"member {new} has replaced member {old}"
    _change(cluster, [JoiningMember(new, address, is_learner=False)], [old], no_wait=no_wait, force=force, done=done)


@member.command()
@click.argument("id", type=MEMBER)
@address_argument
@cluster_options
def move(cluster: ClusterOptions, *, id: int, address: str) -> None:
    """Change the address of member ID for other members to HOST:PEERPORT. Open connections are kept."""

    async def readdress(client: Client) -> None:
        known = (await Admin(client).status()).members.get(id)
        if known is None:
            raise Failure(f"there is no member {id}: add it with `coord member add {id} {address}`", ExitCode.NO)
        await Admin(client).change_members([JoiningMember(id, address, known.part is Part.LEARNER)])
        await _wait(client)

    cluster.write(readdress)
    click.echo(f"stored {address} as the peer address of member {id}; its server must listen there")
    _warn_unless_listening(id, address)


@member.command()
@click.argument("to", type=MEMBER, required=False)
@cluster_options
def transfer(cluster: ClusterOptions, *, to: int | None) -> None:
    """Transfer leadership to member TO, or to the follower with the newest log.

    A transfer to a member with the setting `avoid_leadership` is refused, unless the leader has that setting too.

    Only the leader can do this, so operators without a password run it on the leader's machine.
    """
    answers = _survey(cluster)
    diagnosis = diagnose(statuses_of(answers))
    if (leader := diagnosis.leader) is None:
        raise Failure(f"{diagnosis.summary}; see `coord status`", ExitCode.UNREACHABLE)
    if to == leader:
        click.echo(f"member {leader} is already the leader")
        return
    # Prefer an address that the user has named, because the user's operator rights always hold there. These addresses
    # come first in `answers`.
    addresses = [answer.address for answer in answers if answer.status is not None and answer.status.member == leader]
    if advertised := member_addresses(statuses_of(answers)).get(leader):
        addresses.append(advertised)

    async def hand_over(client: Client) -> int | None:
        if (await Admin(client).status()).member != leader:
            return None  # a load balancer has chosen another member this time
        await Admin(client).transfer_leadership(to or 0)
        while True:
            status = await Admin(client).status()
            if status.leader not in (None, leader):
                return status.leader
            if status.leader == leader and not status.is_handing_over:
                successor = f"member {to}" if to else "the chosen follower"
                raise Failure(
                    f"member {leader} is still the leader: {successor} did not take over in time;"
                    " `coord status` shows whether it is down or lags",
                    ExitCode.NO,
                )
            await trio.sleep(POLL_INTERVAL)

    for address in addresses:
        if now_leads := cluster.at(address).write(hand_over):
            break
    else:
        remedy = "add its client address to --servers, or to the servers of the profile"
        raise Failure(f"the leader, member {leader}, was not reached; {remedy}", ExitCode.UNREACHABLE)
    click.echo(f"member {now_leads} leads")


def _change(
    cluster: ClusterOptions,
    joining: Sequence[JoiningMember],
    leaving: Sequence[int],
    *,
    no_wait: bool,
    done: str,
    force: bool = False,
) -> None:
    """Start a membership change. Unless `no_wait` is true, wait until the change is complete, and print `done`.

    A member that copies the history needs the old members. So a removal waits for such copies, and a replacement also
    waits for the new member's copy. Raises `Failure` with the leader's reason if the change is given up.
    """

    async def change(client: Client) -> ServerStatus | None:
        await Admin(client).change_members(joining, leaving, force=force)
        return None if no_wait else await _wait(client)

    for new in joining:
        _warn_unless_listening(new.member, new.address)
    if leaving:
        answers = trio.run(ask_cluster, cluster.addresses, cluster.status_of)
        # A member that is down has nothing to offer, and its replacement is urgent.
        is_running = any(status.member in leaving for status in statuses_of(answers))
        for answer in answers:
            if answer.status is not None and answer.status.member not in leaving:
                trio.run(await_history, answer.status.member, answer, cluster.status_of, is_running and not no_wait)
    status = cluster.write(change) if no_wait else cluster.follow(change, writes=True, reports_waits=True)
    if status is None:
        return
    click.echo(done)
    for new in joining if leaving else ():
        address = member_addresses([status]).get(new.member)
        first = None if address is None else trio.run(ask_server, address, cluster.status_of)
        trio.run(await_history, new.member, first, cluster.status_of)


def _warn_unless_listening(number: int, address: str) -> None:
    """Warn if a peer address accepts no connection. That is no error: the server may start later, and a firewall may
    admit only the members."""
    try:
        open_socket(Address.parse(address), CONNECT_TIMEOUT, None).close()
    except OSError as error:
        click.echo(
            f"warning: this machine gets no connection to {address}: {describe(error)}; start member {number} with that"
            " peer address, or repeat the command with the right address",
            err=True,
        )


async def await_history(number: int, answer: StatusAnswer | None, read: StatusReader, may_wait: bool = True) -> None:
    """Wait while a member copies the history. Warn if the copy is not complete then. `answer` is the member's latest
    answer; None if its address is not known."""
    is_announced = False
    while answer is not None and answer.status is not None and answer.status.member == number:
        copy = answer.status.history.copy
        if copy is HistoryCopy.DONE:
            return
        if copy is not HistoryCopy.RUNNING or not may_wait:
            break
        if not is_announced:
            click.echo(f"waiting: member {number} copies the history; `coord status` shows its progress", err=True)
            is_announced = True
        await trio.sleep(COPY_POLL_INTERVAL)
        answer = await ask_server(answer.address, read)
    click.echo(
        f"warning: member {number} may lack the older history, which is lost when the last member that has it leaves;"
        " see `coord status`",
        err=True,
    )


async def _wait(client: Client) -> ServerStatus:
    """Show the progress of the change until it is done, and return the status after it. Raises `Failure` if the change
    is given up, or its end is unknown."""
    try:
        await client.sync()  # the request may have used the operator socket of another server
        status = await _show_progress(client)
    except CoordError as error:
        raise Failure(
            f"{error} (outcome unknown: the change has begun, and continues without this command);"
            " `coord member list` at a remaining member shows the result",
            exit_code_of(error),
        ) from None
    if status.change.failure:
        raise Failure(f"the change was aborted: {status.change.failure}", ExitCode.NO)
    return status


async def _show_progress(client: Client) -> ServerStatus:
    """Show the progress of the change, and return the first status after its end."""
    reported: set[str] = set()
    report_at = trio.current_time() + PATIENCE
    with Console(stderr=True).status("") as shown:
        while (status := await Admin(client).status()).change.doing:
            for number, line in link_problems(status).items():
                if status.members[number].part is Part.LEARNER and line not in reported:
                    reported.add(line)
                    shown.console.print(Text(printable(f"waiting: {line}")), soft_wrap=True)
            matches = [known.match_index or 0 for known in status.members.values() if known.part is Part.LEARNER]
            so_far = f", {min(matches):,} of {status.commit_index:,} entries" if matches and any(matches) else ""
            progress = printable(f"{status.change.doing}{so_far} …")
            shown.update(Text(progress))
            if not shown.console.is_terminal and trio.current_time() >= report_at:  # only a terminal shows the spinner
                report_at += PATIENCE
                click.echo(f"waiting: {progress}", err=True)
            await trio.sleep(POLL_INTERVAL)
    return status
