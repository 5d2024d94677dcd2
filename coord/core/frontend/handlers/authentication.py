"""Authentication of clients: `auth` requests and SASL add identities to a connection. A client certificate or the
operator socket adds an identity during the handshake (`coord.core.frontend.sessions.handshakes`).

Identities are replicated, because every member checks ACLs when it applies a command. Each identity therefore goes
through the log, and the client receives the reply when it is applied. Identities belong to the connection; the client
sends them again on its next connection.
"""

import base64
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from coord.core.config import ReplicaConfig
from coord.core.frontend import reply_encoding
from coord.core.frontend.connection import Connection, Pause, Phase, Slot
from coord.core.frontend.flow.backlog import Backlog
from coord.core.frontend.handlers.control import ConnectionHandler
from coord.core.frontend.inputs import TokenChecked
from coord.core.frontend.reply import ReplyContext
from coord.core.frontend.request import BODY
from coord.core.frontend.sessions.logins import LoginSecrets
from coord.core.frontend.turn.clock import TurnClock
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.outcomes import Outcome
from coord.core.state.sessions.leases import MAX_IDENTITIES, MAX_SESSIONS_BYTES
from coord.core.state.znodes.acl import APPLICATION, MAX_ID_LENGTH, SUPER, Identity, digest_of, is_digest_of
from coord_protocol import digest_md5
from coord_protocol.errors import Code
from coord_protocol.frames import REQUEST_HEADER
from coord_protocol.requests import AuthPacket, GetSASLRequest, OpCode, SetSASLResponse

_NONCE_BYTES = 24

MAX_TOKEN_BYTES: Final = 65_535
"""Limit for a Kerberos token. Active Directory, whose tickets list the user's groups, has the same limit."""

_LOGGED_CHARACTERS: Final = 64
"""Number of characters of a client's scheme or ensemble name that the log shows."""


class Authentication:
    """The handlers of `auth` and of SASL. Each failed login is reported as `LoginFailed`."""

    def __init__(
        self,
        config: ReplicaConfig,
        clock: TurnClock,
        context: ReplyContext,
        backlog: Backlog,
        entropy: Callable[[int], bytes],
        secrets: LoginSecrets,
    ) -> None:
        self._config = config
        self._clock = clock
        self._machine = context.machine
        self._connections = context.connections
        self._output = context.output
        self._replies = context.replies
        self._backlog = backlog
        self._entropy = entropy
        self._secrets = secrets
        self._report_failure = context.connections.report_failed_login
        self.handlers: Mapping[int, ConnectionHandler] = {OpCode.AUTH: self._auth, OpCode.SASL: self._sasl}
        self.is_required = bool(config.required_auth)
        """Whether each frame must pass `refuse_without_identity`."""

    # Required identities

    def refuse_without_identity(self, connection: Connection, frame: bytes) -> bool:
        """End the connection and return True, unless its client has a required identity or may be logging in."""
        login = connection.login
        caller = connection.caller
        required = self._config.required_auth

        if login.is_admitted:
            return False
        if connection.phase is Phase.HANDSHAKE:
            # These identities come from the socket, so they need no login request.
            login.is_admitted = caller.is_operator or "ip" in required or ("x509" in required and bool(caller.subject))
            return False

        if len(frame) < REQUEST_HEADER.size:
            return False  # the dispatcher closes the connection
        xid, opcode = REQUEST_HEADER.unpack_from(frame)
        # A ping overtakes unread requests, and a token that is being checked, so its client may have sent a login.
        may_overtake_login = bool(connection.inbox.unread) or Pause.CHECKING_TOKEN in connection.pauses
        if opcode in self.handlers or (opcode == OpCode.PING and may_overtake_login):
            return False
        self._report_failure(
            connection, " or ".join(required), "it sent a request without the identity that required_auth names"
        )
        self._fail_and_close(connection, xid, Code.SESSION_CLOSED_REQUIRE_SASL_AUTH)
        return True

    # Removed users

    def close_removed_users(self) -> None:
        """Close the connections of users that the server no longer has. A changed password closes no connection."""
        users = self._secrets.sasl_users()
        superuser = _name_in(self._secrets.super_digest())
        for connection in list(self._connections.table.values()):
            login = connection.login
            if removed := [user for user in login.sasl_users if user not in users]:
                self._close_removed(connection, "sasl DIGEST-MD5", min(removed), "sasl_users")
            elif removed := [user for user in login.superusers if user != superuser]:
                self._close_removed(connection, "digest", min(removed), "super_digest_file")

    def _close_removed(self, connection: Connection, scheme: str, user: str, setting: str) -> None:
        self._report_failure(connection, scheme, f"{user!r} was removed from {setting}, so the client is disconnected")
        self._connections.close(connection)

    # The request `auth`

    def _auth(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Serve an `auth` request. An unknown scheme, or `x509` without a certificate, ends the connection."""
        request = AuthPacket.decode(frame, BODY)
        caller = connection.caller
        scheme = request.scheme
        data = request.auth or b""
        if scheme == "digest":
            self._add_identities(connection, xid, self._identities_of_password(connection, data))
        elif scheme == "ip":
            self._add_identities(connection, xid, [("ip", caller.address)])
        elif scheme == "x509" and caller.subject:
            self._add_identities(
                connection, xid, [(APPLICATION, caller.application) if caller.application else ("x509", caller.subject)]
            )
        elif scheme == "ensemble":
            self._check_ensemble(connection, xid, data.decode(errors="replace"))
        else:
            reason = "it has no certificate" if scheme == "x509" else "`auth` accepts digest, ip, x509 and ensemble"
            # A user who confuses the arguments puts `USER:PASSWORD` here.
            self._report_failure(connection, scheme.partition(":")[0][:_LOGGED_CHARACTERS], reason)
            self._fail_and_close(connection, xid, Code.AUTH_FAILED)

    def _identities_of_password(self, connection: Connection, credentials: bytes) -> list[Identity]:
        """Return the identities of `USER:PASSWORD`. The scheme `digest` accepts any name and password: it only proves
        that the client knows them."""
        digest = digest_of(credentials)
        super_digest = self._secrets.super_digest()

        if is_digest_of(super_digest, credentials):
            connection.login.superusers |= {_name_in(super_digest)}
            return [SUPER, ("digest", digest)]
        if super_digest and _name_in(digest) == _name_in(super_digest):
            self._report_failure(connection, "digest", "wrong password for the superuser")
        return [("digest", digest)]

    def _check_ensemble(self, connection: Connection, xid: int, name: str) -> None:
        """Disconnect a client that expects another cluster. As in ZooKeeper, the client gets no error, so that it tries
        its next server."""
        names = self._config.ensemble_names
        if not name or not names or name in names:
            self._replies.answer_in_order(connection, xid, lambda xid, zxid: reply_encoding.ok(xid, 0))
            return
        reason = f"it expects the cluster {name[:_LOGGED_CHARACTERS]!r}, and ensemble_names is {', '.join(names)}"
        self._report_failure(connection, "ensemble", reason)
        self._connections.close(connection)

    # SASL

    def _sasl(self, connection: Connection, xid: int, frame: bytes) -> None:
        """Serve one token of a SASL exchange. ZooKeeper's protocol does not name the mechanism: DIGEST-MD5 begins with
        an empty token, and Kerberos with a ticket."""
        token = GetSASLRequest.decode(frame, BODY).token or b""
        login = connection.login
        has_passwords = self._secrets.has_users_file or bool(self._secrets.sasl_users())

        if not has_passwords and self._secrets.kerberos is None:
            self._report_failure(
                connection, "sasl", "neither sasl_users nor kerberos.keytab is set; the client stays anonymous"
            )
            self._send_token(connection, xid, None)  # as in ZooKeeper
        elif login.kerberos is not None or (token and not login.nonce):
            self._check_kerberos_token(connection, xid, token)
        elif token:
            self._check_password(connection, xid, token)
        elif has_passwords:
            login.nonce = base64.b64encode(self._entropy(_NONCE_BYTES)).decode()
            self._send_token(connection, xid, digest_md5.challenge(login.nonce))
        else:
            self._refuse_sasl(connection, xid, "DIGEST-MD5", "sasl_users is not set; the server accepts only Kerberos")

    def _check_password(self, connection: Connection, xid: int, token: bytes) -> None:
        """Check the client's response to the DIGEST-MD5 challenge. Each nonce is valid for one attempt."""
        nonce = connection.login.nonce
        connection.login.nonce = ""

        try:
            user, proof = digest_md5.check(token, nonce, self._secrets.sasl_users())
        except digest_md5.InvalidProof as error:
            self._refuse_sasl(connection, xid, "DIGEST-MD5", str(error))
        else:
            connection.login.sasl_users |= {user}
            self._accept_sasl(connection, xid, "DIGEST-MD5", user, proof)

    def _check_kerberos_token(self, connection: Connection, xid: int, token: bytes) -> None:
        """Pass a token to Kerberos. The connection is paused until `on_token_checked` answers the request."""
        login = connection.login
        if self._secrets.kerberos is None:
            self._refuse_sasl(
                connection, xid, "GSSAPI", "kerberos.keytab is not set; the server accepts only DIGEST-MD5"
            )
            return
        if len(token) > MAX_TOKEN_BYTES:
            self._refuse_sasl(connection, xid, "GSSAPI", f"the token has more than {MAX_TOKEN_BYTES} bytes")
            return

        login.kerberos = login.kerberos or self._secrets.kerberos(connection.id)
        login.xid = xid
        if login.kerberos(token):
            connection.pause(Pause.CHECKING_TOKEN)
        else:  # not an error reply, after which the client would not try again
            self._report_failure(
                connection, "sasl GSSAPI", "too many logins wait; check that the keytab's disk responds"
            )
            self._connections.close(connection)

    def on_token_checked(self, result: TokenChecked) -> None:
        """Answer the request with a Kerberos token, unless its client has disconnected."""
        connection = self._connections.table.get(result.connection)
        if connection is None:
            return
        xid = connection.login.xid
        if result.problem:
            self._refuse_sasl(connection, xid, "GSSAPI", result.problem)
        elif result.user:
            self._accept_sasl(connection, xid, "GSSAPI", result.user, None)
        else:
            self._send_token(connection, xid, result.token)
        self._backlog.resume(connection, Pause.CHECKING_TOKEN)

    def _accept_sasl(self, connection: Connection, xid: int, mechanism: str, user: str, token: bytes | None) -> None:
        connection.login.kerberos = None
        if len(user) > MAX_ID_LENGTH:
            self._refuse_sasl(connection, xid, mechanism, f"the user name has more than {MAX_ID_LENGTH} characters")
            return
        rights = [SUPER] if user in self._config.sasl_superusers else []
        self._add_identities(connection, xid, [*rights, ("sasl", user)], SetSASLResponse(token).encode())

    def _refuse_sasl(self, connection: Connection, xid: int, mechanism: str, reason: str) -> None:
        """End a failed exchange, with the replies of ZooKeeper's `processSasl`."""
        connection.login.kerberos = None
        self._report_failure(connection, f"sasl {mechanism}", reason)
        is_required = "sasl" in self._config.required_auth
        if self._config.sasl_allow_failed and not is_required:
            self._send_token(connection, xid, None)
            return
        code = Code.SESSION_CLOSED_REQUIRE_SASL_AUTH if is_required else Code.AUTH_FAILED
        self._replies.end(connection, xid, lambda xid, zxid: reply_encoding.sasl_failed(xid, code))

    def _send_token(self, connection: Connection, xid: int, token: bytes | None) -> None:
        self._replies.answer_in_order(connection, xid, partial(reply_encoding.ok, body=SetSASLResponse(token).encode()))

    # Outcomes

    def _fail_and_close(self, connection: Connection, xid: int, code: Code) -> None:
        self._replies.end(connection, xid, lambda xid, zxid: reply_encoding.error(xid, 0, code))

    def _add_identities(self, connection: Connection, xid: int, identities: list[Identity], body: bytes = b"") -> None:
        """Add identities, and reply with `body` when the log has applied them. Raises `MarshallingError` if an identity
        is too long."""
        caller = connection.caller
        reply = reply_encoding.ok(xid, 0, body)
        encoded = [commands.encode(bodies.AddAuth(*identity), caller.session, caller.epoch) for identity in identities]
        *earlier, last = encoded

        # These fields change before the log applies the commands, because clients do not wait for the reply.
        caller.is_operator |= SUPER in identities
        caller.logins.update(identity for identity in identities if identity[0] in ("digest", "sasl"))
        connection.login.is_admitted |= any(scheme in self._config.required_auth for scheme, _ in identities)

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


def _name_in(digest: str) -> str:
    """Return the user's name in `NAME:BASE64`."""
    return digest.partition(":")[0]
