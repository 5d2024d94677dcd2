"""Reads at other members than the one that the session is connected to, because their histories can be longer.

The client's own session stays where it is. A move would fail the writes that other tasks have in progress, and the
session could expire while it tries members that are down. So a second session visits the other members in turn.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, TypeVar

from coord_client._session.client_tasks import client_tasks, wait_for_first_connection
from coord_client._session.host_provider import HostProvider
from coord_client._session.server_status import read_status
from coord_client._session.session import Session
from coord_protocol.address import Address
from coord_protocol.errors import CoordError, NoAuth

if TYPE_CHECKING:
    from coord_protocol.status import ServerStatus

T = TypeVar("T")

MEMBER_TIMEOUT: Final = 2.0  # seconds to wait for a connection to one member; an election is usually shorter

BALANCER_TRIES: Final = 4
"""Connections per member through addresses that may be load balancers. A balancer that chooses at random among three
members then misses a given member in less than 1 % of the searches."""


class OtherMembers:
    """One search among the members of a session's cluster, which asks each other member at most once.

    The caller must end the search with `close`.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._stack = AsyncExitStack()
        self._visit: Session | None = None
        """The second session, while it is at a member that has not failed yet."""
        self._addresses: deque[Address] = deque()
        self._unseen: set[int] | None = None
        """Ids of the members that were not reached so far; None before the search begins."""
        self._repeats_left = 0
        self._has_failed = False

    @property
    def is_complete(self) -> bool:
        """Whether each member was asked, and no read has failed."""
        return self._unseen == set() and not self._has_failed

    async def ask(self, read: Callable[[Session], Awaitable[T]]) -> T | None:
        """Return the result of `read` at another member, or None if it has raised an error at all remaining members.

        A member that has answered is asked again by the next call. Raises `NoAuth`, which all members would raise.
        """
        while visit := self._visit or await self._visit_next():
            try:
                return await read(visit)
            except NoAuth:
                raise
            except CoordError:
                self._has_failed = True
                await self.leave()
        return None

    async def leave(self) -> None:
        """Close the second session. The next call of `ask` goes on with the next member."""
        self._visit = None
        with suppress(CoordError):  # the member has refused the credentials
            await self._stack.aclose()

    async def close(self) -> None:
        """End the search. A later call of `ask` begins a new search."""
        self._unseen = None
        await self.leave()

    async def _visit_next(self) -> Session | None:
        if self._unseen is None:
            own = await read_status(self._session)
            self._addresses = deque(self._addresses_to_try(own))
            self._unseen = set(own.members) - {own.member}
            self._repeats_left = BALANCER_TRIES * len(own.members)
        unseen = self._unseen
        while unseen and self._addresses:
            await self.leave()
            address = self._addresses[0]
            try:
                visit = await self._connect(address)
                status = await read_status(visit)
            except CoordError:
                self._addresses.popleft()
                continue
            self._addresses.popleft()  # only now, so that a cancelled call skips no member
            if self._repeats_left and not _is_own_address(address, status):
                self._repeats_left -= 1
                self._addresses.append(address)
            if status.member in unseen and visit.past.cluster == self._session.past.cluster:
                unseen.remove(status.member)
                self._visit = visit
                return visit
        await self.leave()
        return None

    def _addresses_to_try(self, own: ServerStatus) -> list[Address]:
        """Return the client's list of servers. Without credentials, add the addresses that the members advertise."""
        session = self._session
        if session.is_read_only:
            return []  # a new session needs a quorum
        addresses = list(session.connector.host_provider.addresses)
        if not session.handshake.credentials and session.options.tls is None:
            addresses += [Address.parse(member.client) for member in own.members.values() if member.client]
        return [address for address in dict.fromkeys(addresses) if not _is_own_address(address, own)]

    async def _connect(self, address: Address) -> Session:
        session, rng = self._session, self._session.rng
        options = replace(
            session.options, connect_timeout=MEMBER_TIMEOUT, retry_timeout=MEMBER_TIMEOUT, look_up_timeout=0.0
        )
        hosts = HostProvider([address], shuffle=rng.shuffle, jitter=rng.random)
        visit = Session(hosts, session.chroot, options, rng, credentials=session.handshake.credentials)
        await self._stack.enter_async_context(client_tasks(visit))
        await wait_for_first_connection(visit, str(address))
        return visit


def _is_own_address(address: Address, status: ServerStatus) -> bool:
    """Return whether the member with this status advertises `address`. Such an address leads to no other member."""
    member = status.members.get(status.member)
    return member is not None and member.client == str(address)
