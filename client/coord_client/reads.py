"""Reads with a chosen consistency. Each answer also says which server has sent it, and how fresh it is.

    answer = await client.reads("linearizable").get("/config")
    answer.value.data, answer.zxid, answer.age_ms, answer.server

"session"       the default of all reads: the client sees its own writes, and never an older state than before,
                except at a server without a quorum
"any"           the state that the server has. With `read_only=True` in `connect`, the server needs no quorum
"linearizable"  everything that was committed before the call; no answer without a quorum. CRDT znodes may lack writes
                that other servers have accepted (`coord_client.crdt`)
"leader"        linearizable, and only the leader answers, once a quorum has confirmed it. A follower refuses the read
                and names the leader. The client then connects to the leader, and stays there for all requests

A policy (`coord policy set /config reads=linearizable`) sets the consistency for all clients of a subtree.
"""

import json
from math import inf
from typing import Final, Literal, NamedTuple, get_args

import anyio

from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_client._znode import Znode
from coord_protocol.address import Address
from coord_protocol.arguments import require_optional_seconds
from coord_protocol.errors import NoNode, NotLeader, ProtocolError
from coord_protocol.extensions.consistency import ConsistencyCheck, Freshness, FreshnessRequest
from coord_protocol.extensions.status import StatusResponse
from coord_protocol.records import Stat
from coord_protocol.requests import (
    ExistsRequest,
    ExistsResponse,
    GetChildren2Response,
    GetChildrenRequest,
    GetDataRequest,
    GetDataResponse,
    OpCode,
)

__all__ = ["Answer", "Reads"]


ReadConsistency = Literal["session", "any", "linearizable", "leader"]

_CHECKS: Final = {"linearizable": ConsistencyCheck.LINEARIZABLE, "leader": ConsistencyCheck.LEADER}

_ANY_AGE: Final = -1  # `FreshnessRequest` without a limit for the age

PAUSE: Final = 0.1  # seconds before a read is repeated if the client cannot move to the leader
SAME_MEMBER_LIMIT: Final = 8  # connections that all reach one member, after which an address counts as one server


class Answer[T](NamedTuple):
    """The result of a read through `Client.reads`, together with the server that has answered and how fresh it was."""

    value: T
    """Result of the read."""

    zxid: int
    """Last zxid that the server had applied."""

    age_ms: int | None
    """Upper bound for the age of the server's state, in milliseconds: the result includes all writes that were
    acknowledged more than that long before the call. None if no leader has confirmed the state since the server
    started."""

    server: int
    """Member id of the server."""

    def _with_value[S](self, value: S) -> Answer[S]:
        """Return the same answer with another value."""
        return Answer(value, self.zxid, self.age_ms, self.server)


class Reads:
    """Reads znodes with one chosen consistency. `Client.reads` returns this object."""

    def __init__(self, session: Session, consistency: ReadConsistency, max_age: float | None) -> None:
        """`max_age`: maximum age of the server's state in seconds, or None for any age."""
        consistencies = get_args(ReadConsistency)
        if consistency not in consistencies:
            raise ValueError(f"{consistency!r} is not a read consistency: use one of {', '.join(consistencies)}")
        require_optional_seconds(max_age=max_age)
        if max_age is not None and not 0 <= max_age < inf:
            raise ValueError(f"max_age must be a finite, non-negative number of seconds, or None, not {max_age!r}")

        self._session = session
        self._consistency = consistency
        if consistency == "leader":
            session.needs_leader = True
        check = _CHECKS.get(consistency, ConsistencyCheck.ANY)
        max_age_ms = _ANY_AGE if max_age is None else round(max_age * 1000)
        self._check_body = FreshnessRequest(check, max_age_ms).encode()

    def __repr__(self) -> str:
        return f"<reads with the consistency {self._consistency!r}>"

    async def get(self, path: str) -> Answer[Znode]:
        """Read the znode `path`.

        Returns an `Answer` whose value is a `Znode` with the data and the `Stat`.

        Raises:

        - `NoNode`: the znode does not exist.
        - `StaleState`: the server's state is older than `max_age`.
        """
        answer = await self._ask(OpCode.GET_DATA, path, GetDataRequest)
        response = GetDataResponse.decode(answer.value.frame, ANSWER_OFFSET)
        return answer._with_value(Znode(response.data or b"", response.stat))

    async def exists(self, path: str) -> Answer[Stat | None]:
        """Check whether the znode `path` exists.

        Returns an `Answer` whose value is the znode's `Stat`, or None if the znode does not exist.

        Raises:

        - `StaleState`: the server's state is older than `max_age`.
        """
        answer = await self._ask(OpCode.EXISTS, path, ExistsRequest)
        if answer.value.err:  # `_ask` raises every error except NoNode
            return answer._with_value(None)
        response = ExistsResponse.decode(answer.value.frame, ANSWER_OFFSET)
        return answer._with_value(response.stat)

    async def get_children(self, path: str) -> Answer[list[str]]:
        """List the children of the znode `path`.

        Returns an `Answer` whose value is the names of the children, in no particular order.

        Raises:

        - `NoNode`: the znode does not exist.
        - `StaleState`: the server's state is older than `max_age`.
        """
        answer = await self._ask(OpCode.GET_CHILDREN2, path, GetChildrenRequest)
        response = GetChildren2Response.decode(answer.value.frame, ANSWER_OFFSET)
        return answer._with_value(response.children)

    async def _ask(
        self, opcode: OpCode, path: str, record: type[GetDataRequest | ExistsRequest | GetChildrenRequest]
    ) -> Answer[Request]:
        """Send the read together with a check of the server's freshness, and return the answered read.

        Raises `NoNode`, except for `exists`.
        """
        server_path = self._session.chroot.to_server(path)
        request = Request(opcode, record(server_path, watch=False).encode(), server_path, is_repeatable=True)
        check = Request(OpCode.FRESHNESS, self._check_body)

        give_up_at = anyio.current_time() + self._session.options.retry_timeout
        tried_members: list[int] = []
        while True:
            try:
                await self._session.call_extension(request, check)
            except NoNode:
                if opcode != OpCode.EXISTS:
                    raise
            except NotLeader as error:
                if anyio.current_time() > give_up_at:
                    raise
                await self._look_for_leader(error, tried_members)
                continue

            freshness = Freshness.decode(check.frame, ANSWER_OFFSET)
            age_ms = None if freshness.age_ms < 0 else freshness.age_ms
            return Answer(request, request.zxid, age_ms, freshness.member)

    async def _look_for_leader(self, error: NotLeader, tried_members: list[int]) -> None:
        """Move to the leader that a server has named. Credentials are sent only to the servers in the client's list.

        `tried_members`: ids of the members that this read has left so far. This method adds to the list.
        """
        session = self._session
        listed = session.connector.host_provider.addresses
        try:
            leader = Address.parse(error.leader_hint)
        except ValueError:  # the server knows no leader, or no usable address
            await anyio.sleep(PAUSE)
            return

        if leader in listed or not session.handshake.credentials:
            await session.move_to(leader)
            return

        # The leader may still be in the list under another name, or behind a load balancer, so try another connection.
        reaches_only_one_member = len(tried_members) >= SAME_MEMBER_LIMIT and len(set(tried_members)) == 1
        if not reaches_only_one_member:
            member, advertised = await _identify_server(session)
            # If the list has only this member's advertised address, a new connection would reach the same member.
            if any(str(address) != advertised for address in listed):
                tried_members.append(member)
                await session.leave_server("the leader is needed, and may be in the list under another name")
        await anyio.sleep(PAUSE)


async def _identify_server(session: Session) -> tuple[int, str | None]:
    """Return the member id of the session's server, and the address that it advertises to clients, if any."""
    answer = await session.call_extension(Request(OpCode.STATUS, b"", is_repeatable=True))
    try:
        status = json.loads(StatusResponse.decode(answer.frame, ANSWER_OFFSET).json)
        member = int(status["member"])
        addresses = status["members"].get(str(member), {})
        return member, addresses.get("client")
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError) as error:
        raise ProtocolError(f"the server sent an invalid status: {error!r}") from error
