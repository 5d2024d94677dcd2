"""The survey of a cluster: find its members, ask each for its status, and classify the answers.

    answers = await ask_cluster(cluster.addresses, cluster.fetch_status)

`coord status`, `doctor` and `member` survey a cluster once. `coord top` keeps its connections, and repeats the single
steps. `coord.cli.common.diagnosis` judges the statuses.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from coord.cli.common.exit_codes import ExitCode, choose_exit_code
from coord.core.status import ServerStatus
from coord.server.peers.handshake import DIALS_NO_MEMBER
from coord_client._runtime.concurrency import for_each
from coord_protocol.address import Address
from coord_protocol.errors import (
    AuthFailed,
    CoordError,
    ExtensionUnavailable,
    OperationTimeout,
)

NO_ANSWER: Final = "no answer"
LOGIN_NEEDED: Final = "login needed"
OTHER_CLUSTER: Final = "other cluster"
NOT_COORD: Final = "not coord"
"""The server is a plain ZooKeeper, which has no status request."""

NO_MEMBER: Final = "not a member"
"""The address does not answer, and all members have other addresses."""

NO_MEMBER_REMEDY: Final = (
    "no member has this address: if its member was removed or replaced, delete it from --servers or the profile"
)
OTHER_CLUSTER_REMEDY: Final = (
    "correct --servers; after a restore or rebuild, create all members again with the same --members and"
    " --bootstrap-time; to make it a new member, start it with an empty data directory and --join"
)

StatusReader = Callable[[Address], Awaitable[ServerStatus]]
"""A function that returns the status of the server at an address, or raises `CoordError`."""


@dataclass(frozen=True, slots=True)
class StatusAnswer:
    """Status of the server at `address`, or the reason why its status is unknown."""

    address: Address
    status: ServerStatus | None = None
    why_no_status: str = NO_ANSWER
    """Short text that a table shows in place of the role if `status` is None."""

    problem: str = ""
    """Full message about this server; "" if there is no problem."""

    error: CoordError | None = None
    """Error of the status request; None if the server has answered."""


async def ask_cluster(addresses: Sequence[Address], read_status: StatusReader) -> list[StatusAnswer]:
    """Ask the servers at `addresses`, and then the other members that they know. Return the answers in that order."""
    first_answers = await _ask_servers(addresses, read_status)
    cluster_id = find_main_cluster_id(collect_statuses(first_answers))
    answers = [flag_other_cluster(answer, cluster_id) for answer in first_answers]

    other_addresses = find_members_to_ask(collect_statuses(answers), addresses)
    other_answers = await _ask_servers(other_addresses, read_status)
    answers += [flag_other_cluster(answer, cluster_id) for answer in other_answers]
    return _mark_former_members(answers, addresses)


def _mark_former_members(answers: list[StatusAnswer], named: Collection[Address]) -> list[StatusAnswer]:
    """Mark the silent addresses that belong to no member, for example after `coord member replace`.

    A silent address may be another name for a silent member, so nothing is marked unless every member has answered or
    is among `named`.
    """
    statuses = collect_statuses(answers)
    leaders = [status for status in statuses if status.member == status.leader]
    if not leaders:
        return answers

    leader = leaders[0]
    addresses = find_member_addresses([leader])
    answered = {status.member for status in statuses}
    if not all(member in answered or addresses.get(member) in named for member in leader.members):
        return answers

    marked = []
    for answer in answers:
        is_silent = isinstance(answer.error, OperationTimeout)
        if is_silent and answer.address not in addresses.values():
            marked.append(replace(answer, why_no_status=NO_MEMBER, problem=f"{answer.problem}; {NO_MEMBER_REMEDY}"))
        else:
            marked.append(answer)
    return marked


async def _ask_servers(addresses: Sequence[Address], read_status: StatusReader) -> list[StatusAnswer]:
    answers = {address: StatusAnswer(address) for address in addresses}

    async def ask(address: Address) -> None:
        answers[address] = await ask_server(address, read_status)

    await for_each(list(answers), ask)
    return list(answers.values())


async def ask_server(address: Address, read_status: StatusReader) -> StatusAnswer:
    """Ask one server for its status."""
    try:
        return StatusAnswer(address, await read_status(address))
    except CoordError as error:
        return build_failed_answer(address, error)


def build_failed_answer(address: Address, error: CoordError) -> StatusAnswer:
    """Return the answer of a server whose status request has raised `error`."""
    match error:
        case AuthFailed():
            why_no_status = LOGIN_NEEDED
        case ExtensionUnavailable():
            why_no_status = NOT_COORD
        case _:
            why_no_status = NO_ANSWER
    problem = str(error) if isinstance(error, OperationTimeout) else f"{address}: {error}"  # timeouts name the address
    return StatusAnswer(address, None, why_no_status, problem, error)


def collect_statuses(answers: Iterable[StatusAnswer]) -> list[ServerStatus]:
    """Return the statuses of the servers that have answered."""
    return [answer.status for answer in answers if answer.status is not None]


def find_main_cluster_id(statuses: Sequence[ServerStatus]) -> str | None:
    """Return the cluster id that most servers report, or None if no server reports one.

    In a tie, the cluster with more members wins, and then the cluster of the first server.
    """
    votes: Counter[str | None] = Counter(status.cluster_id for status in statuses if status.cluster_id is not None)
    if not votes:
        return None
    winner = max(statuses, key=lambda status: (votes[status.cluster_id], len(status.members)))
    return winner.cluster_id


def flag_other_cluster(answer: StatusAnswer, cluster_id: str | None) -> StatusAnswer:
    """Return `answer`, or a problem in its place if the server does not belong to the cluster `cluster_id`.

    The terms, indexes and members of two clusters cannot be compared.
    """
    if cluster_id is None or answer.status is None or answer.status.cluster_id in (None, cluster_id):
        return answer
    problem = f"{answer.address}: belongs to cluster {answer.status.cluster_id}, not to {cluster_id}"
    return StatusAnswer(answer.address, None, OTHER_CLUSTER, problem)


def describe_problems(answers: Iterable[StatusAnswer]) -> list[str]:
    """Return a message for each server without a usable status."""
    return [
        f"{answer.problem}; {OTHER_CLUSTER_REMEDY}" if answer.why_no_status == OTHER_CLUSTER else answer.problem
        for answer in answers
        if answer.problem
    ]


def exit_code_without_status(answers: Iterable[StatusAnswer]) -> ExitCode:
    """Return the exit code of a command that received no status. A server's refusal takes precedence over silence."""
    for answer in answers:
        if answer.error is None:
            continue
        exit_code = choose_exit_code(answer.error)
        if exit_code is not ExitCode.UNREACHABLE:
            return exit_code
    return ExitCode.UNREACHABLE


def find_member_addresses(statuses: Iterable[ServerStatus]) -> dict[int, Address]:
    """Return the client addresses of all members by member id.

    Members without a usable address are left out. For example, ZooKeeper's `reconfig` accepts the port 0.
    """
    addresses = {}
    for status in statuses:
        for member, known in status.members.items():
            with suppress(ValueError):
                addresses[member] = Address.parse(known.client)
    return addresses


def find_clone_problem(status: ServerStatus) -> str | None:
    """Return why a server may be a clone of its member, with the remedy; None for any other server."""
    if status.leader is not None:
        return None
    for member in status.members.values():
        if DIALS_NO_MEMBER in member.link_problem:
            return member.link_problem
    return None


def find_members_to_ask(statuses: Collection[ServerStatus], asked: Collection[Address]) -> list[Address]:
    """Return the addresses of the members that were not asked yet.

    A member that has answered is not returned, because it may have been asked under another name: "localhost" may be
    127.0.0.1. The members that a clone lists are not returned, because they belong to the original cluster.
    """
    answered = {status.member for status in statuses}
    known = find_member_addresses(status for status in statuses if not find_clone_problem(status))
    return [address for member, address in known.items() if member not in answered and address not in asked]


def find_member_ids(statuses: Mapping[str, ServerStatus]) -> dict[str, int]:
    """Return the member id for each client address, including those of silent members.

    The keys of `statuses` are the addresses that were asked.
    """
    advertised = {str(address): member for member, address in find_member_addresses(statuses.values()).items()}
    asked = {address: status.member for address, status in statuses.items()}
    return advertised | asked
