"""Turns a new byte stream into a connection of the session, in these steps:

1. Ask the server to resume the session, or to create a session.
2. Compare the server's cluster and zxid with the client's lineage.
3. Log in.
4. Ask a ZooKeeper for its zxid, which its handshake does not show, and compare that too.

A step that fails raises `ConnectionLost`, and the `Connector` then tries the next server.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final, Protocol

import anyio

from coord_client._grants.grant import GrantState
from coord_client._grants.registry import Grants
from coord_client._runtime.logs import log
from coord_client._session.connecting.host_provider import HostProvider
from coord_client._session.connecting.sasl import encode_credentials, log_in
from coord_client._session.connection import NO_SESSION, Connected, ConnectionPhase, Expired, Hello
from coord_client._session.lifetime import SessionLifetime
from coord_client._session.lineage import NO_CLUSTER, Lineage
from coord_client._session.options import SessionOptions, describe_cut
from coord_client._session.request import ANSWER_OFFSET, Request, RequestState
from coord_client._session.transport import OnAnswer, Transport
from coord_client.renewal import Identities, Renewable, read_renewed
from coord_protocol.errors import AuthFailed, Code, ConnectionLost, CoordError, MarshallingError, error_for
from coord_protocol.requests import SASL_SCHEMES, AuthPacket, GetSASLRequest, OpCode, SetSASLResponse, SyncRequest

_REFUSED_CERTIFICATE: Final = (
    "the certificate was replaced, or its application was removed; use the folder that `coord app rekey` has written"
    " last, which `coord app list` checks"
)


@dataclass(slots=True)
class AbandonedSession:
    """A session that the client has given up, and that may still exist on the servers."""

    hello: Hello
    """Handshake that resumes the session."""
    grants: tuple[GrantState, ...]
    """Grants that were lost with the session. Their holders may still be running."""
    failed_attempts: int = 0
    """Number of failed attempts to close the session."""


class HandshakeOwner(Protocol):
    """The part of `Session` that a handshake uses."""

    grants: Grants

    @property
    def lineage(self) -> Lineage:
        """Lineage that the servers must continue. `expire` replaces it after a reset, so do not keep a reference."""

    @property
    def last_zxid(self) -> int:
        """Highest zxid that an answer has shown."""

    @property
    def connections(self) -> int:
        """Number of connections so far."""

    def expire(self, reset: str | None = None) -> None:
        """Treat the session as expired. With a `reset` message, the lineage ends too."""

    def check_request_size(self, request: Request) -> None:
        """Raise `RequestTooLarge` if the request exceeds the server's limit."""


class Handshake:
    """Opens the connections of one session."""

    def __init__(
        self,
        owner: HandshakeOwner,
        options: SessionOptions,
        lifetime: SessionLifetime,
        host_provider: HostProvider,
        *,
        credentials: Iterable[tuple[str, bytes]],
        accepts_read_only: bool,
    ) -> None:
        self._owner = owner
        self._options = options
        self._lifetime = lifetime
        self._host_provider = host_provider
        self.credentials = list(credentials)
        """Pairs of authentication scheme and data. Each connection sends them before other requests, SASL first."""
        self.accepts_read_only = accepts_read_only
        """Whether the next connection may be to a server without a quorum."""
        self.needs_quorum_until = -inf
        """Time until which servers without a quorum are not accepted, because another server has reported a quorum."""
        self.abandoned: dict[int, AbandonedSession] = {}
        """Sessions of the current lineage that the client has yet to close, by their ids."""
        self.answer: Connected | None = None
        """The server's answer to the latest successful handshake; None before the first connection."""
        self.refusal: CoordError | None = None
        """Error that ends the session, if a server has refused the credentials, or requires other credentials."""
        self._logins_failing_since = inf
        """Time of the session's first failed login since its last successful login; inf if none has failed."""

    @property
    def _is_connect_waiting(self) -> bool:
        """Whether the application is waiting in `connect` for the first connection, and so can get a refusal."""
        return self._options.waits_at_start and not self._owner.connections

    async def build_hello(self, cancel_others: OnAnswer) -> Hello:
        """Return the first message of a connection. `cancel_others` ends the attempts at other servers."""
        lifetime = self._lifetime
        may_have_expired = anyio.current_time() > lifetime.deadline
        accepts_read_only = self.accepts_read_only and anyio.current_time() >= self.needs_quorum_until
        if accepts_read_only and lifetime.session_id != NO_SESSION and may_have_expired:
            # Only a quorum can tell whether the session is alive, and a server without one accepts only new sessions.
            await cancel_others()  # an earlier attempt must not resume the session after this
            self.abandon_session()

        # A restored ZooKeeper would never answer a client that has seen a higher zxid. After the session's deadline,
        # the client therefore sends 0, and `_compare_zookeeper_zxid` makes the comparison instead.
        may_be_ahead = self._owner.lineage.cluster == NO_CLUSTER and may_have_expired
        return Hello(
            timeout=self._options.session_timeout,
            session_id=lifetime.session_id,
            password=lifetime.password,
            last_zxid=0 if may_be_ahead else self._owner.last_zxid,
            accepts_read_only=accepts_read_only,
            is_status_only=self._options.is_status_only,
            name=self._options.handshake_name,
        )

    def abandon_session(self) -> None:
        """Treat the session as expired, and remember to close it. A read-only session needs no closing."""
        answer = self.answer
        has_session = self._lifetime.session_id != NO_SESSION and not self._options.is_status_only
        if has_session and answer is not None and not answer.is_read_only:
            # A server that was rolled back to before this zxid refuses the handshake.
            zxid = self._owner.lineage.zxid
            hello = Hello(answer.timeout, answer.session_id, answer.password, last_zxid=zxid)
            self.abandoned[answer.session_id] = AbandonedSession(hello, tuple(self._owner.grants.held))
        self._owner.expire()

    async def perform(self, transport: Transport, cancel_others: OnAnswer) -> None:
        """Carry out the steps in the module's docstring. Also raises `AuthFailed` and the errors of the stream."""
        connection = transport.connection
        is_resumed = self._lifetime.session_id != NO_SESSION

        await transport.do_handshake(cancel_others)
        answer = connection.handshake
        if isinstance(answer, Expired):
            self._on_expired(transport, answer)
        if not isinstance(answer, Connected):
            raise ConnectionLost(connection.closed_because)

        if not self._options.is_status_only:
            self._compare_lineage(transport, answer)
        is_new_timeout = answer.timeout != self._lifetime.timeout
        self.answer = answer
        self._lifetime.on_connected(answer)
        self._lifetime.on_confirmed(connection.confirmed_at)
        if is_new_timeout:
            self._warn_of_cut(answer.timeout)

        try:
            await self.log_in(transport)
        except BaseException:  # includes the attempt's timeout
            self._on_login_failed(is_resumed=is_resumed)
            raise
        self._logins_failing_since = inf

        is_zookeeper_with_quorum = not answer.extensions and not answer.is_read_only
        if is_zookeeper_with_quorum and connection.last_zxid < self._owner.lineage.zxid:
            await self._compare_zookeeper_zxid(transport, is_resumed=is_resumed)

        if connection.phase is not ConnectionPhase.OPEN:
            raise self.refusal or ConnectionLost(connection.closed_because)

    def _warn_of_cut(self, granted: float) -> None:
        warning = describe_cut(self._options.session_timeout, granted)
        if warning is not None and self._options.warns_of_cut:
            log.warning("%s", warning)

    def _on_expired(self, transport: Transport, answer: Expired) -> None:
        """Expire the session that a server does not know. Raise an error if the answer has another cause."""
        server = answer.server
        if server is None:  # ZooKeeper
            self._reject_other_cluster(NO_CLUSTER)
        elif server.is_refused:
            if not self._is_connect_waiting:  # a running program continues as soon as its files are replaced
                raise ConnectionLost(_REFUSED_CERTIFICATE)
            raise AuthFailed(detail=f"{transport.address}: {_REFUSED_CERTIFICATE}")
        else:
            self._owner.lineage.cross_gaps(server.cluster, answer.gaps)
            self._reject_other_cluster(server.cluster)
            self._require_lineage(transport, server.cluster, server.zxid)

        self._owner.expire()
        self._host_provider.prefer(transport.address)  # calls wait for the new session, so do not pause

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

    def _reject_other_cluster(self, cluster: int) -> None:
        """Raise `ConnectionLost` if the server belongs to another cluster and the session may still be alive.

        Such a server cannot know the session. Only after the session's deadline does the client conclude that the
        cluster was replaced.
        """
        is_other_cluster = self._owner.lineage.cluster not in (None, cluster)
        if is_other_cluster and anyio.current_time() < self._lifetime.deadline:
            raise ConnectionLost("it belongs to another cluster than the session; check the list of servers")

    def _compare_lineage(self, transport: Transport, answer: Connected) -> None:
        """Check the cluster id and the zxid in a server's handshake with `_require_lineage`."""
        server = answer.server
        if server is None:  # ZooKeeper
            self._require_lineage(transport, NO_CLUSTER, None)
            return

        lineage = self._owner.lineage
        if lineage.cluster == NO_CLUSTER and answer.session_id == self._lifetime.session_id:
            # `coord admin migrate` has taken over ZooKeeper's data with this session.
            lineage.cluster = server.cluster

        lineage.cross_gaps(server.cluster, answer.gaps)
        zxid = None if answer.is_read_only else server.zxid  # a server without a quorum may lag behind
        self._require_lineage(transport, server.cluster, zxid)

    async def _compare_zookeeper_zxid(self, transport: Transport, *, is_resumed: bool) -> None:
        """Get ZooKeeper's zxid with a sync, and give up the session if the server lacks data that we have seen."""
        request = Request(OpCode.SYNC, SyncRequest("/").encode())
        await transport.ask(request)

        if request.state is not RequestState.ANSWERED or request.err:
            transport.connection.close("the server has not answered a sync")
        elif not is_resumed:
            self._require_lineage(transport, NO_CLUSTER, request.zxid)
        elif request.zxid < self._owner.lineage.zxid:
            # A deposed leader also answers a sync, so this does not prove a data loss. Creating a new session needs a
            # quorum, so the next handshake settles the question.
            transport.connection.close("the server lacks data that the session has seen")
            self._owner.expire()

    def _require_lineage(self, transport: Transport, cluster: int, zxid: int | None) -> None:
        """If the server does not continue the lineage, end the lineage and the session, and raise `ConnectionLost`."""
        lineage = self._owner.lineage
        reason = lineage.find_contradiction(cluster, zxid)
        if reason is None:
            lineage.cluster = cluster
            return

        message = f"the cluster was restored or replaced: {reason}; earlier writes may be lost, so read the data again"
        log.warning("%s: %s", transport.address, message)
        self.abandoned.clear()  # their ids may now belong to other clients
        self._owner.expire(reset=message)
        raise ConnectionLost("the cluster was restored or replaced")

    # The login

    async def log_in(self, transport: Transport) -> None:
        """Carry out the SASL logins, and queue the other credentials."""
        if self._options.renewable_auth is not None:
            await self._renew_credentials(self._options.renewable_auth)

        for scheme, data in self.credentials:
            if scheme in SASL_SCHEMES:
                await self._log_in_with_sasl(transport, scheme, data)

        for scheme, data in self.credentials:
            if scheme not in SASL_SCHEMES:
                request = Request(OpCode.AUTH, AuthPacket(0, scheme, data).encode(), scheme)
                self._owner.check_request_size(request)
                transport.submit(request)

    async def _log_in_with_sasl(self, transport: Transport, scheme: str, data: bytes) -> None:
        """Carry out one login. A failure raises `ConnectionLost` if it is to be retried, and otherwise `AuthFailed`."""
        try:
            await log_in(scheme, data, transport.address.host, partial(_exchange_token, transport))
        except AuthFailed as error:
            # A later attempt may get a new ticket, or the rotated password.
            can_change = scheme == "kerberos" or self._options.renewable_auth is not None
            if can_change and not self._is_connect_waiting:
                raise ConnectionLost(str(error)) from None
            raise

    def _on_login_failed(self, *, is_resumed: bool) -> None:
        """Give up the session if its logins have been failing for a whole session timeout.

        Each attempt extends the session, although the client cannot release its locks. They would stay taken for ever.
        """
        now = anyio.current_time()
        if not is_resumed or self._logins_failing_since == inf:
            self._logins_failing_since = now
        elif now > self._logins_failing_since + self._lifetime.timeout:
            log.warning("giving up session %#x: its logins keep failing", self._lifetime.session_id)
            self._owner.expire()  # not `abandon_session`: each attempt to close it would extend it too

    async def _renew_credentials(self, source: Renewable[Identities]) -> None:
        """Read the latest credentials. SASL credentials replace the old ones, and other credentials are added.

        A new password of the scheme digest is another identity, and the session still needs the old identity for the
        znodes that it has created.
        """
        identities = await read_renewed(source)
        try:
            latest = encode_credentials(identities)
        except (TypeError, ValueError) as error:
            log.warning("the renewed credentials are invalid; the earlier version stays in use: %s", error)
            return

        kept = [(scheme, data) for scheme, data in self.credentials if scheme not in SASL_SCHEMES]
        added = [credentials for credentials in latest if credentials not in kept]
        self.credentials = kept + added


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
