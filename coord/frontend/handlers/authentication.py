"""Authentication of clients: `auth` requests and SASL add identities to a connection. A client certificate or the
operator socket adds an identity during the handshake (`coord.frontend.sessions.handshakes`).

Identities are replicated, because every member checks ACLs when it applies a command. Each identity therefore goes
through the log, and the client receives the reply when it is applied. Identities belong to the connection; the client
sends them again on its next connection.
"""

import base64
from collections.abc import Callable, Mapping
from functools import partial

from coord.config import ReplicaConfig
from coord.frontend import reply_encoding
from coord.frontend.clock import TurnClock
from coord.frontend.connection import Connection, Phase, Slot
from coord.frontend.handlers import digest_md5
from coord.frontend.handlers.control import ConnectionHandler
from coord.frontend.reply import ReplyContext
from coord.frontend.request import BODY
from coord.tree import commands
from coord.tree.acl import SUPER, Identity, digest_of
from coord.tree.leases import MAX_IDENTITIES, MAX_SESSIONS_BYTES
from coord.tree.machine import Outcome
from coord_protocol.errors import Code
from coord_protocol.requests import AuthPacket, GetSASLRequest, OpCode, SetSASLResponse

_NONCE_BYTES = 24


class Authentication:
    """The handlers of `auth` and of SASL."""

    def __init__(
        self, config: ReplicaConfig, clock: TurnClock, context: ReplyContext, entropy: Callable[[int], bytes]
    ) -> None:
        self._super_digest = config.super_digest
        self._users = config.sasl_users
        self._clock = clock
        self._machine = context.machine
        self._connections = context.connections
        self._output = context.output
        self._replies = context.replies
        self._entropy = entropy
        self.handlers: Mapping[int, ConnectionHandler] = {OpCode.AUTH: self._auth, OpCode.SASL: self._sasl}

    def _auth(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Serve an `auth` request. The scheme `digest` accepts any name and password: it only proves that the client
        knows them."""
        request, caller = AuthPacket.decode(frame, BODY), connection.caller
        if request.scheme == "digest":
            digest = digest_of(request.auth or b"")
            identities = [("digest", digest)]
            if self._super_digest and digest == self._super_digest:
                identities.insert(0, SUPER)
                caller.is_operator = True
        elif request.scheme == "ip":
            identities = [("ip", caller.address)]
        elif request.scheme == "x509" and caller.subject:
            identities = [("x509", caller.subject)]
        else:
            self._replies.end(connection, xid, lambda xid, zxid: reply_encoding.error(xid, 0, Code.AUTH_FAILED))
            return
        self._add(connection, xid, identities)

    def _sasl(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Serve one token of a SASL exchange. An empty token starts a new exchange."""
        token = GetSASLRequest.decode(frame, BODY).token or b""
        if not self._users:
            self._send_token(connection, xid, None)  # as in ZooKeeper: the client then continues without SASL
            return
        if not token:
            connection.nonce = base64.b64encode(self._entropy(_NONCE_BYTES)).decode()
            self._send_token(connection, xid, digest_md5.challenge(connection.nonce))
            return
        nonce, connection.nonce = connection.nonce, ""
        try:
            if not nonce:
                raise digest_md5.InvalidProof
            user, proof = digest_md5.check(token, nonce, self._users)
        except digest_md5.InvalidProof:
            self._replies.end(connection, xid, lambda xid, zxid: reply_encoding.sasl_failed(xid))
            return
        self._add(connection, xid, [("sasl", user)], SetSASLResponse(proof).encode())

    def _send_token(self, connection: Connection, xid: int, token: bytes | None) -> None:
        self._replies.answer_in_order(connection, xid, partial(reply_encoding.ok, body=SetSASLResponse(token).encode()))

    def _add(self, connection: Connection, xid: int, identities: list[Identity], body: bytes = b"") -> None:
        """Add identities, and reply with `body` when the log has applied them. Raises `MarshallingError` if an identity
        is too long."""
        caller, reply = connection.caller, reply_encoding.ok(xid, 0, body)
        *earlier, last = [commands.add_auth(caller.session, caller.epoch, *identity) for identity in identities]
        if connection.phase is Phase.READ_ONLY:  # there is no log, and no other member checks this client's requests
            caller.identities = tuple(dict.fromkeys((*caller.identities, *identities)))
            if len(caller.identities) > MAX_IDENTITIES:
                self._connections.close_at_limit(connection, f"MAX_IDENTITIES = {MAX_IDENTITIES}")
            else:
                self._output.enqueue(connection, reply)
            return
        slot = Slot(connection, xid, self._clock.now)
        connection.queue.pending.append(slot)
        for command in earlier:
            self._replies.propose(slot, command, partial(self._on_added, slot, None))
        self._replies.propose(slot, last, partial(self._on_added, slot, reply))

    def _on_added(self, slot: Slot, reply: bytes | None, zxid: int, outcome: Outcome) -> None:
        """Copy the session's identities to the connection, after the log has added an identity. `reply` is None if the
        same request adds a further identity, whose outcome then sends the reply."""
        connection = slot.connection
        if connection.phase is not Phase.OPEN:
            return
        if outcome is Code.QUOTA_EXCEEDED:
            limits = f"MAX_IDENTITIES = {MAX_IDENTITIES}, or MAX_SESSIONS_BYTES = {MAX_SESSIONS_BYTES}"
            self._connections.close_at_limit(connection, limits)
            return
        if outcome is not None:
            self._connections.close(connection)
            return
        session = self._machine.leases.session(connection.caller.session)
        assert session is not None, "a session is alive when the command that adds its identity has succeeded"
        connection.caller.identities = session.identities
        if reply is not None:
            self._replies.settle(slot, lambda caller, xid, frame: reply)
