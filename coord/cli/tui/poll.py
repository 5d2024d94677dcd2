"""Queries the cluster periodically, with one long-lived session for each member.

Opening and closing a session costs log entries, so each session is opened only once. If a session's server dies, the
client reconnects by itself, for as long as it takes. Members that the user has not named are found in the status of the
named servers. A server without a leader serves no session, so it is queried without one meanwhile.

A server that does not answer within `ANSWER_TIMEOUT` is marked as late. The query stays open, but later samples do not
wait for it. The server is queried again after it has answered.
"""

from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from coord.admin import Admin
from coord.admin.operators import as_operator
from coord.admin.requests import collect_leases
from coord.cli.common.chroot import within_chroot
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.survey import (
    NOT_COORD,
    OTHER_CLUSTER,
    StatusAnswer,
    ask_server,
    check_cluster,
    failed_answer,
    main_cluster_id,
    members_to_ask,
    statuses_of,
)
from coord.cli.tui.model import LATE, OWN_NAME, Sample, ServerAnswer
from coord.cli.tui.reading import DetailReader
from coord.core.status import Role, ServerStatus
from coord_client import Client
from coord_protocol.address import Address
from coord_protocol.errors import CoordError, ExtensionUnavailable, NotOperator
from coord_protocol.extensions import LeaseInfo

ANSWER_TIMEOUT: Final = 0.5  # seconds; a healthy server answers in a few milliseconds
SESSION_TIMEOUT: Final = 6.0  # seconds; the client leaves a frozen server after two thirds of this
RETRY_TIMEOUT: Final = 0.5  # seconds per query, to get a connection
CONNECT_TIMEOUT: Final = 2.0
STATUS_TIMEOUT: Final = 1.0  # seconds to connect for a query without a session, and again for its answer
RECONNECT_DELAY: Final = 0.5  # seconds between attempts to open a session
ALL_DETAILS_TIMEOUT: Final = 5.0  # seconds
CLOSE_TIMEOUT: Final = 0.5  # seconds to close the sessions


class ServerPoller:
    """Keeps a session with one server, queries the server on request, and stores its last answer."""

    def __init__(self, servers: ClusterOptions, address: Address) -> None:
        self._servers = servers
        self.address = address
        self.client: Client | None = None
        """Client of the open session; None while that session cannot be used."""
        self.answer = StatusAnswer(address)
        self.last_status: ServerStatus | None = None
        """Newest status that the server has sent, even if it does not answer now."""
        self.silent_since = trio.current_time()
        """Time at which the server last stopped answering."""
        self.is_settled = False
        """Whether the first attempt to query the server has ended, with or without an answer."""
        self.is_late = False
        """Whether the last query has exceeded `ANSWER_TIMEOUT`, and is still open."""
        self.is_operator = False
        """Whether `client` uses the server's operator socket."""
        self.needs_operator_rights = False
        """Whether ACLs have hidden leases or changes. `run` then tries the operator socket, once for each
        session."""
        self._is_stopped = False
        self._asked = trio.Event()
        self._done = trio.Event()

    @property
    def is_answering(self) -> bool:
        return self.answer.status is not None

    def stop(self) -> None:
        """Let `run` close the session and return. If `run` is cancelled instead, the session stays open until it
        expires."""
        self._is_stopped = True
        self._asked.set()

    async def run(self) -> None:
        """Keep a session open, and query the server for each call of `ask`, until `stop` is called."""
        while not self._is_stopped:
            if await self._ask_without_session():
                # An error ends this block only if the first connection fails, or the operator socket fails. In other
                # cases the client reconnects by itself. The next query without a session finds the reason.
                with suppress(CoordError):
                    async with self._servers.at(self.address, chroot=self._servers.chroot).connect(
                        session_timeout=SESSION_TIMEOUT,
                        retry_timeout=RETRY_TIMEOUT,
                        connect_timeout=CONNECT_TIMEOUT,
                        name=OWN_NAME,
                    ) as client:
                        await self._answer_with_best_rights(client)
            self.is_settled, self.is_late = True, False
            self.client, self.is_operator = None, False
            if not self._is_stopped:
                await trio.sleep(RECONNECT_DELAY)

    async def ask(self) -> None:
        """Query the server. Does not wait for a server that is late, or whose session did not answer last time."""
        if self.is_late:
            return
        self._done = trio.Event()
        self._asked.set()
        if self.is_settled and (self.client is None or not self.is_answering):
            return
        with trio.move_on_after(ANSWER_TIMEOUT):
            await self._done.wait()
            return
        if self.is_settled:
            self.is_late = True
            self._record(StatusAnswer(self.address, why_no_status=LATE))

    async def _answer_with_best_rights(self, client: Client) -> None:
        """Query through `client`, and switch to the operator socket if ACLs hide something and this process may use
        it."""

        async def answer(best: Client) -> None:
            self.is_operator = best is not client
            await self._answer_queries(best, may_ask_for_rights=best is client)

        try:
            await as_operator(client, answer)
        except NotOperator:
            await self._answer_queries(client, may_ask_for_rights=False)

    async def _answer_queries(self, client: Client, *, may_ask_for_rights: bool) -> None:
        """Query the server for each call of `ask`, until `stop` is called.

        With `may_ask_for_rights`, raise `NotOperator` if ACLs hide something, so that the caller tries the operator
        socket.
        """
        while not self._is_stopped:
            try:
                status = await Admin(client).status()
                if may_ask_for_rights and (status.is_filtered or self.needs_operator_rights):
                    raise NotOperator
                self.client = client
                self._record(StatusAnswer(self.address, status))
            except ExtensionUnavailable as error:
                self._record(failed_answer(self.address, error))
            except CoordError as error:
                if self.is_operator or isinstance(error, NotOperator):
                    raise
                self.client = None
                await self._ask_without_session()
            self.is_settled = True
            self.is_late = False
            self._done.set()
            if not self._is_stopped:
                self._asked = trio.Event()
                await self._asked.wait()

    async def _ask_without_session(self) -> bool:
        """Query the server on a status-only connection. Return whether the server may accept a session."""
        read_status = partial(self._servers.status_of, timeout=STATUS_TIMEOUT, awaits_election=False)
        answer = await ask_server(self.address, read_status)
        self._record(answer)
        if answer.status is None:
            # ZooKeeper gives each connection a session, so one lasting session costs less.
            return answer.why_no_status == NOT_COORD
        return answer.status.leader is not None

    def _record(self, answer: StatusAnswer) -> None:
        if answer.status is not None:
            self.last_status = answer.status
        elif self.is_answering:
            self.silent_since = trio.current_time()
        self.answer = answer


@asynccontextmanager
async def following(servers: ClusterOptions) -> AsyncIterator["ClusterPoller"]:
    """Connect to all servers, and yield a `ClusterPoller` for them.

    A normal exit from the scope closes the sessions. After a cancellation, they stay open until they expire.
    """
    async with trio.open_nursery() as nursery:
        cluster = ClusterPoller(servers, nursery)
        yield cluster
        for source in cluster.sources:
            source.stop()
        nursery.cancel_scope.deadline = trio.current_time() + CLOSE_TIMEOUT


class ClusterPoller:
    """All known servers, which are queried together; see `following`."""

    def __init__(self, servers: ClusterOptions, nursery: trio.Nursery) -> None:
        """Create a `ServerPoller` for each of the servers, and run it in `nursery`."""
        self._servers = servers
        self._nursery = nursery
        self.sources: list[ServerPoller] = []
        self._reader = DetailReader()
        for address in dict.fromkeys(servers.addresses):
            self._add(address)

    async def settle(self) -> None:
        """Wait until each given server, and each member found through them, has answered or failed to."""
        with trio.move_on_after(CONNECT_TIMEOUT + 2 * ANSWER_TIMEOUT):
            while True:
                while not all(source.is_settled for source in self.sources):
                    await trio.sleep(0.01)
                if not self._add_new_members():
                    return

    async def sample(self, opened_znodes: Collection[str]) -> Sample:
        """Query all servers once. `opened_znodes`: znodes whose details are needed."""
        async with trio.open_nursery() as asking:
            for source in self.sources:
                asking.start_soon(source.ask)
        if all(source.is_settled for source in self.sources):
            self._add_new_members()
        leases, is_cut_short, is_filtered, chroot = None, False, False, self._servers.chroot
        for client in self.clients:
            found, is_cut_short = await _read_leases_in_time(client)
            if found is not None:
                is_filtered, leases = any(lease.is_filtered for lease in found), _of_chroot(found, chroot)
                with trio.move_on_after(ANSWER_TIMEOUT):
                    await self._reader.update(client, leases, opened_znodes)
                break
        if is_filtered:
            self.ask_for_operator_rights()
        answers = list(map(_with_history, self.sources, self.answers))
        if len(self._servers.addresses) == 1:
            answers = _without_repeats(answers)
        return Sample(trio.current_time(), answers, leases, self._reader.details, is_cut_short, is_filtered, chroot)

    async def with_all_details(self, sample: Sample) -> Sample:
        """Return the sample with the details that its limits have left out."""
        with trio.move_on_after(ALL_DETAILS_TIMEOUT):
            while sample.leases and self.clients and await self._reader.update(self.clients[0], sample.leases, ()):
                pass
        return replace(sample, details=self._reader.details)

    def ask_for_operator_rights(self) -> None:
        """Try the operator sockets, because ACLs have hidden something."""
        for source in self.sources:
            source.needs_operator_rights = True

    @property
    def clients(self) -> list[Client]:
        """Clients of the answering servers: first those with operator rights, then the leader's."""
        return [source.client for source in self._most_up_to_date() if source.client is not None]

    @property
    def answers(self) -> list[StatusAnswer]:
        """The latest answer of each of `sources`. The servers that the user has named decide which cluster is shown."""
        named = [source for source in self.sources if source.address in self._servers.addresses]
        current = statuses_of(source.answer for source in named)
        cluster_id = main_cluster_id(current or [source.last_status for source in named if source.last_status])
        return [check_cluster(source.answer, cluster_id) for source in self.sources]

    def _add(self, address: Address) -> None:
        source = ServerPoller(self._servers, address)
        self.sources.append(source)
        self._nursery.start_soon(source.run)

    def _add_new_members(self) -> bool:
        """Add a poller for each unknown member that a server reports. Return whether there was any such member."""
        new = members_to_ask(statuses_of(self.answers), [source.address for source in self.sources])
        for address in new:
            self._add(address)
        return bool(new)

    def _most_up_to_date(self) -> Iterable[ServerPoller]:
        """Return the pollers of the answering servers, the best source for the list of leases first.

        A session with operator rights sees all leases, and the leader knows their remaining times.
        """

        def freshness(source: ServerPoller) -> tuple[bool, bool, int]:
            status = source.answer.status
            if status is None:
                return False, False, 0
            return source.is_operator, status.role is Role.LEADER, status.applied_index

        usable = {answer.address for answer in self.answers if answer.status is not None}
        return sorted((source for source in self.sources if source.address in usable), key=freshness, reverse=True)


def _with_history(source: ServerPoller, answer: StatusAnswer) -> ServerAnswer:
    """Return a server's answer for the model. A silent server keeps its last status."""
    if answer.status is not None:
        return ServerAnswer(str(answer.address), answer.status)
    last_status = None if answer.why_no_status == OTHER_CLUSTER else source.last_status
    return ServerAnswer(str(answer.address), last_status, answer.why_no_status, source.silent_since)


def _without_repeats(answers: list[ServerAnswer]) -> list[ServerAnswer]:
    """Return one answer for each member. A load balancer may lead to a member that also has its own poller."""
    best: dict[int | str, ServerAnswer] = {}
    for answer in answers:
        key = answer.address if answer.status is None else answer.status.member
        if key not in best or not answer.why_silent:
            best[key] = answer
    return list(best.values())


def _of_chroot(leases: list[LeaseInfo], chroot: str) -> list[LeaseInfo]:
    """Return the leases with the paths that the user can type. Leases with znodes only elsewhere are left out."""
    if not chroot:
        return leases
    for lease in leases:
        lease.znodes = within_chroot(lease.znodes, chroot)
    return [lease for lease in leases if lease.znodes or not lease.znode_count]


async def _read_leases_in_time(client: Client) -> tuple[list[LeaseInfo] | None, bool]:
    """Read the sessions and leases for at most `ANSWER_TIMEOUT`. Return them, and whether the list is incomplete.

    The list is None if nothing could be read.
    """
    leases: list[LeaseInfo] = []
    with trio.move_on_after(ANSWER_TIMEOUT), suppress(CoordError):
        await collect_leases(client, leases)
        return leases, False
    return leases or None, bool(leases)
