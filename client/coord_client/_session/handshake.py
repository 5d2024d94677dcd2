"""Turns a new byte stream into a connection of the session, in these steps:

1. Ask the server to resume the session, or to create a session.
2. Compare the server's cluster and zxid with the client's lineage.
3. Log in.
4. Ask a ZooKeeper for its zxid, which its handshake does not show, and compare that too.

A step that fails raises `ConnectionLost`, and the `Connector` then tries the next server.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio

from coord_client._runtime.logs import log
from coord_client._session.connection import NO_SESSION, Connected, Expired, Hello, Phase
from coord_client._session.lineage import NO_CLUSTER
from coord_client._session.request import ANSWER_OFFSET, Request, RequestState
from coord_client._session.sasl import NoTicket, credentials_of, log_in
from coord_client._session.transport import OnAnswer, Transport
from coord_client.renewal import renewed
from coord_protocol.errors import (
    AuthFailed,
    Code,
    ConnectionLost,
    CoordError,
    MarshallingError,
    error_for,
)
from coord_protocol.requests import SASL_SCHEMES, AuthPacket, GetSASLRequest, OpCode, SetSASLResponse, SyncRequest

if TYPE_CHECKING:
    from coord_client._session.session import Session

_REFUSED_CERTIFICATE: Final = (
    "the certificate was replaced, or its application was removed; use the folder that `coord app rekey` has written"
    " last, which `coord app list` checks"
)


class Handshake:
    """Opens the connections of one session."""

    def __init__(self, session: Session, credentials: Iterable[tuple[str, bytes]], *, accepts_read_only: bool) -> None:
        self._session = session
        self.credentials = list(credentials)
        """Pairs of authentication scheme and data. They are used first on each connection, beginning with SASL."""
        self.accepts_read_only = accepts_read_only
        """Whether the next connection may be to a server without a quorum."""
        self.answer: Connected | None = None
        """The server's answer to the latest successful handshake; None before the first connection."""
        self.refusal: CoordError | None = None
        """Error that ends the session, if a server has refused the credentials, or requires other credentials."""

    async def new_hello(self, cancel_others: OnAnswer) -> Hello:
        """Return the first message of a connection. `cancel_others` ends the attempts at other servers."""
        session = self._session
        is_overdue = anyio.current_time() > session.deadline
        if self.accepts_read_only and session.session_id != NO_SESSION and is_overdue:
            # Only a quorum can tell whether the session is alive, and a server without one accepts only new sessions.
            await cancel_others()  # an earlier attempt must not resume the session after this
            session.expire()
        # A restored ZooKeeper would never answer a client that has seen a higher zxid.
        may_be_ahead = session.lineage.cluster == NO_CLUSTER and is_overdue
        return Hello(
            timeout=session.options.session_timeout,
            session_id=session.session_id,
            password=session.lifetime.password,
            last_zxid=0 if may_be_ahead else session.last_zxid,
            accepts_read_only=self.accepts_read_only,
            is_status_only=session.options.is_status_only,
            name=session.options.handshake_name,
        )

    async def perform(self, transport: Transport, cancel_others: OnAnswer) -> None:
        """Carry out all steps. Also raises `AuthFailed` and the errors of the stream."""
        session, connection = self._session, transport.connection
        is_resumed = session.session_id != NO_SESSION
        await transport.do_handshake(cancel_others)
        answer = connection.handshake
        if isinstance(answer, Expired) and answer.server is not None and answer.server.is_refused:
            if session.connections:  # a running program continues as soon as its files are replaced
                raise ConnectionLost(_REFUSED_CERTIFICATE)
            raise AuthFailed(detail=f"{transport.address}: {_REFUSED_CERTIFICATE}")
        if isinstance(answer, Expired):
            self._skip_stray_server(NO_CLUSTER if answer.server is None else answer.server.cluster)
            if answer.server is not None:
                self._require_lineage(transport, answer.server.cluster, answer.server.zxid)
            session.expire()
            session.connector.host_provider.prefer(transport.address)  # calls wait for the new session, so do not pause
        if not isinstance(answer, Connected):
            raise ConnectionLost(connection.closed_because)
        if not session.options.is_status_only:
            self._compare_lineage(transport, answer)
        self.answer = answer
        session.lifetime.on_connected(answer)
        session.lifetime.on_confirmed(connection.confirmed_at)
        await self._log_in(transport)
        if not answer.extensions and not answer.is_read_only and connection.last_zxid < session.lineage.zxid:
            await self._compare_zookeeper(transport, is_resumed=is_resumed)
        if connection.phase is not Phase.OPEN:
            raise self.refusal or ConnectionLost(connection.closed_because)

    def on_refused(self, transport: Transport, request: Request) -> None:
        """Close the connection if a request without a caller has failed because of the credentials."""
        if request.opcode == OpCode.AUTH:
            self.refusal = AuthFailed(
                detail=f"{request.path} credentials were refused; credentials with a password have the form"
                " digest:USER:PASSWORD, or sasl:USER:PASSWORD for SASL"
            )
            transport.connection.close("the credentials were refused")
        elif request.opcode != OpCode.SASL and request.err == Code.SESSION_CLOSED_REQUIRE_SASL_AUTH:
            self.refusal = error_for(request.err)  # each new connection would begin with the same request
            transport.connection.close("the server requires a login")

    # The lineage

    def _skip_stray_server(self, cluster: int) -> None:
        """Raise `ConnectionLost` if a server of another cluster has answered, while the session can be alive.

        That server cannot know the session. Only after the session's deadline does it count as a replacement.
        """
        session = self._session
        if session.lineage.cluster not in (None, cluster) and anyio.current_time() < session.deadline:
            raise ConnectionLost("it belongs to another cluster than the session; check the list of servers")

    def _compare_lineage(self, transport: Transport, answer: Connected) -> None:
        session, server = self._session, answer.server
        if server is None:
            self._require_lineage(transport, NO_CLUSTER, None)
            return
        if session.lineage.cluster == NO_CLUSTER and answer.session_id == session.session_id:
            # `coord admin migrate` has taken over ZooKeeper's data with this session.
            session.lineage.cluster = server.cluster
        self._require_lineage(transport, server.cluster, None if answer.is_read_only else server.zxid)

    async def _compare_zookeeper(self, transport: Transport, *, is_resumed: bool) -> None:
        request = Request(OpCode.SYNC, SyncRequest("/").encode())
        await transport.ask(request)
        if request.state is not RequestState.ANSWERED or request.err:
            transport.connection.close("the server has not answered a sync")
        elif not is_resumed:
            self._require_lineage(transport, NO_CLUSTER, request.zxid)
        elif request.zxid < self._session.lineage.zxid:
            # A deposed leader also answers a sync. The creation of a new session needs a quorum, and so gives proof.
            transport.connection.close("the server lacks data that the session has seen")
            self._session.expire()

    def _require_lineage(self, transport: Transport, cluster: int, zxid: int | None) -> None:
        """Raise `ConnectionLost`, and end the lineage and the session, unless the server continues that lineage."""
        session = self._session
        reason = session.lineage.contradiction(cluster, zxid)
        if reason is None:
            session.lineage.cluster = cluster
            return
        message = f"the cluster was restored or replaced: {reason}; earlier writes may be lost, so read the data again"
        log.warning("%s: %s", transport.address, message)
        session.expire(reset=message)
        raise ConnectionLost("the cluster was restored or replaced")

    # The login

    async def _log_in(self, transport: Transport) -> None:
        """Carry out the SASL logins, and queue the other credentials."""
        session = self._session
        if session.options.renewable_auth is not None:
            # A new SASL password replaces the old password. A new password of the scheme digest is another identity,
            # and the session still needs the old identity for the znodes that it has created.
            kept = [each for each in self.credentials if each[0] not in SASL_SCHEMES]
            latest = map(credentials_of, await renewed(session.options.renewable_auth))
            self.credentials = [*kept, *(each for each in latest if each not in kept)]
        try:
            for scheme, data in self.credentials:
                if scheme in SASL_SCHEMES:
                    await log_in(scheme, data, transport.address.host, partial(_exchange_token, transport))
        except NoTicket as error:
            if session.connections:  # the session is kept, and the next attempt may get a ticket
                raise ConnectionLost(str(error)) from None
            raise AuthFailed(detail=str(error)) from None
        for scheme, data in self.credentials:
            if scheme not in SASL_SCHEMES:
                request = Request(OpCode.AUTH, AuthPacket(0, scheme, data).encode(), scheme)
                session.require_fitting(request)
                transport.submit(request)


async def _exchange_token(transport: Transport, token: bytes) -> bytes | None:
    """Send a SASL token, and return the server's token. Raises `AuthFailed` and `ConnectionLost`."""
    request = Request(OpCode.SASL, GetSASLRequest(token).encode())
    await transport.ask(request)
    if request.state is not RequestState.ANSWERED:
        raise ConnectionLost(transport.connection.closed_because)
    if request.err:
        raise AuthFailed(
            detail=f"{transport.address} has refused the SASL login; check the user and the password, or the server's"
            " Kerberos principal; the server's log has the reason, in a line with `login failed`"
        )
    try:
        return SetSASLResponse.decode(request.frame, ANSWER_OFFSET).token
    except MarshallingError as error:
        raise ConnectionLost(f"the server sent an invalid SASL token: {error}") from None
