"""Authentication of clients: `auth` requests and SASL add identities to a connection. A client certificate or the
operator socket adds one during the handshake (`Connections`).

Identities are replicated, because every member checks ACLs when it applies a command. Each identity therefore goes
through the log, and the client receives the reply when it is applied. Identities belong to the connection; the client
sends them again on its next one.
"""

import base64
from collections.abc import Callable

from coord.config import ReplicaConfig
from coord.frontend import digest_md5, reply_encoding
from coord.frontend.connection import BODY, Connection, Phase, Slot
from coord.frontend.connections import Connections
from coord.frontend.replies import ReplyQueue
from coord.tree import commands
from coord.tree.acl import SUPER, Identity, digest_of
from coord.tree.leases import MAX_IDENTITIES, MAX_SESSIONS_BYTES
from coord.tree.machine import Machine, Outcome
from coord_protocol.errors import Code
from coord_protocol.requests import AuthPacket, GetSASLRequest, SetSASLResponse

_NONCE_BYTES = 24


class Authentication:
    def __init__(
        self,
        config: ReplicaConfig,
        machine: Machine,
        connections: Connections,
        replies: ReplyQueue,
        entropy: Callable[[int], bytes],
    ) -> None:
        self._super_digest = config.super_digest
        self._users = config.sasl_users
        self._machine = machine
        self._connections = connections
        self._replies = replies
        self._entropy = entropy

    def auth(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Handle an `auth` request. The scheme `digest` accepts any name and password: it only proves that the client
        knows them."""
        request = AuthPacket.decode(frame, BODY)
        if request.scheme == "digest":
            identities = [("digest", digest_of(request.auth or b""))]
            if self._super_digest and identities[0][1] == self._super_digest:
                identities.insert(0, SUPER)
                connection.is_operator = True
        elif request.scheme == "ip":
            identities = [("ip", connection.address)]
        elif request.scheme == "x509" and connection.subject:
            identities = [("x509", connection.subject)]
        else:
            self._replies.end(connection, xid, reply_encoding.error(xid, 0, int(Code.AUTH_FAILED)))
            return
        self._add(connection, xid, identities)

    def sasl(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Handle one token of a SASL exchange. A token that does not answer our challenge starts a new exchange."""
        token = GetSASLRequest.decode(frame, BODY).token or b""
        if not self._users:
            # ZooKeeper without SASL answers the same; its clients then continue without SASL.
            self._replies.settle_at_once(connection, xid, SetSASLResponse(None).encode())
            return
        if not token:
            connection.nonce = base64.b64encode(self._entropy(_NONCE_BYTES)).decode()
            self._replies.settle_at_once(
                connection, xid, SetSASLResponse(digest_md5.challenge(connection.nonce)).encode()
            )
            return
        nonce, connection.nonce = connection.nonce, ""
        try:
            if not nonce:
                raise digest_md5.InvalidProof
            user, proof = digest_md5.check(token, nonce, self._users)
        except digest_md5.InvalidProof:
            self._replies.end(connection, xid, reply_encoding.sasl_failed(xid))
            return
        self._add(connection, xid, [("sasl", user)], SetSASLResponse(proof).encode())

    def _add(self, connection: Connection, xid: int, identities: list[Identity], body: bytes = b"") -> None:
        """Add identities, and answer with `body` when they are applied. Raises `MarshallingError` if one is too
        long."""
        additions = [commands.add_auth(connection.session, connection.epoch, *identity) for identity in identities]
        if connection.phase is Phase.READ_ONLY:  # there is no log, and no other member checks its requests
            connection.identities = tuple(dict.fromkeys((*connection.identities, *identities)))
            if len(connection.identities) > MAX_IDENTITIES:
                self._connections.close_at_limit(connection, f"MAX_IDENTITIES = {MAX_IDENTITIES}")
                return
            self._connections.say(connection, reply_encoding.ok(xid, 0, body))
            return

        def added(slot: Slot, zxid: int, outcome: Outcome) -> None:
            if slot.connection is connection and connection.is_open:
                self._added(connection, slot, outcome, body)

        slots = [Slot(connection, xid, self._connections.now, finish=added) for _ in identities]
        connection.pending.append(slots[-1])  # the first of two identities has no answer of its own
        for slot, addition in zip(slots, additions, strict=True):
            self._replies.submit(slot, addition)

    def _added(self, connection: Connection, slot: Slot, outcome: Outcome, body: bytes) -> None:
        if outcome == Code.QUOTA_EXCEEDED:
            limits = f"MAX_IDENTITIES = {MAX_IDENTITIES}, or MAX_SESSIONS_BYTES = {MAX_SESSIONS_BYTES}"
            self._connections.close_at_limit(connection, limits)
            return
        if outcome is not None:
            self._connections.close(connection)
            return
        session = self._machine.leases.session(connection.session)
        assert session is not None, "the command has just found it alive"
        connection.identities = session.identities
        if connection.pending[0] is slot:
            self._replies.settle(slot, lambda connection, xid, frame: reply_encoding.ok(xid, 0, body))
