"""Converts the requests that change leases (`coord_protocol.extensions`) into commands, and checks their secrets.

The secret of a lease is derived from the cluster's secret. It is computed for the reply, and checked before a command
is created: commands in the log are already authorized. A wrong secret gets the same answer as a lease that does not
exist, so that the client learns nothing about the lease.

Operators can end leases and sessions without a secret.
"""

from collections.abc import Mapping

from coord.core.frontend import reply_encoding
from coord.core.frontend.handlers.writes import Proposal, WriteHandler, create_in_mode
from coord.core.frontend.request import BODY, Caller, RequestRefused
from coord.core.frontend.sessions.passwords import is_password_of
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.log.command_bodies import MAX_LEASE_TTL_MS
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Outcome
from coord.core.state.sessions.reply_bodies import body_of
from coord_protocol.errors import Code
from coord_protocol.extensions import (
    MAX_LEASES_PER_REQUEST,
    CreateWithLeaseRequest,
    EndLeaseRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
)
from coord_protocol.requests import CreateMode, OpCode

# A keep-alive may wait for a tick and a round trip. A shorter lease would expire between two keep-alives.
MIN_TTL_MS = 1000

_NO_LEASE_ID = 0
"""An id that no lease has. In a keep-alive and in a multi, it replaces each id whose secret was wrong."""


class LeaseWrites:
    """The handlers of the writes that change leases."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.handlers: Mapping[int, WriteHandler] = {
            OpCode.LEASE_GRANT: WriteHandler(self._grant, self._reply),
            OpCode.LEASE_KEEP_ALIVE: WriteHandler(self._keep_alive, self._reply),
            OpCode.LEASE_REVOKE: WriteHandler(self._revoke, reply_encoding.done),
            OpCode.CREATE_WITH_LEASE: WriteHandler(self._create, reply_encoding.created2),
            OpCode.END_LEASE: WriteHandler(self._end, reply_encoding.done),
        }

    def proven_id(self, secret: bytes | None, lease: int) -> int:
        """Return `lease` if `secret` is its secret, and otherwise an id that no lease has."""
        cluster = self._machine.cluster
        is_proven = cluster is not None and 0 < lease < 1 << 63 and is_password_of(secret, cluster, lease)
        return lease if is_proven else _NO_LEASE_ID

    def _grant(self, caller: Caller, frame: bytes) -> Proposal:
        request = LeaseGrantRequest.decode(frame, BODY)
        if not MIN_TTL_MS <= request.ttl_ms <= MAX_LEASE_TTL_MS:
            raise RequestRefused(
                Code.EXTENSION_ERROR,
                f"ttl_ms {request.ttl_ms}: expected {MIN_TTL_MS} to {MAX_LEASE_TTL_MS} milliseconds",
            )
        return bodies.LeaseGrant(request.ttl_ms, request.name, request.meta or b""), 1

    def _reply(self, xid: int, zxid: int, outcome: Outcome) -> bytes:
        if type(outcome) is Code:
            return reply_encoding.error(xid, zxid, outcome)
        return reply_encoding.ok(xid, zxid, body_of(outcome, self._machine.cluster))

    def _keep_alive(self, caller: Caller, frame: bytes) -> Proposal:
        leases = LeaseKeepAliveRequest.decode(frame, BODY).leases
        if len(leases) > MAX_LEASES_PER_REQUEST:
            text = f"{len(leases)} leases in one request: expected at most {MAX_LEASES_PER_REQUEST}"
            raise RequestRefused(Code.EXTENSION_ERROR, text)
        ids = [self.proven_id(lease.secret, lease.lease_id) for lease in leases]
        return bodies.LeaseKeepAlive(ids), 1

    def _revoke(self, caller: Caller, frame: bytes) -> Proposal:
        request = LeaseRevokeRequest.decode(frame, BODY)
        self._check_secret(request.secret, request.lease_id)
        return bodies.LeaseRevoke(request.lease_id), 1

    def _create(self, caller: Caller, frame: bytes) -> Proposal:
        request = CreateWithLeaseRequest.decode(frame, BODY)
        self._check_secret(request.secret, request.lease_id)
        mode = request.flags if request.flags < CreateMode.CONTAINER else commands.NO_SUCH_MODE
        return create_in_mode(caller, request, mode, request.lease_id)

    def _end(self, caller: Caller, frame: bytes) -> Proposal:
        return bodies.EndLease(EndLeaseRequest.decode(frame, BODY).lease_id), 1

    def _check_secret(self, secret: bytes | None, lease: int) -> None:
        if self.proven_id(secret, lease) == _NO_LEASE_ID:
            raise RequestRefused(Code.NO_LEASE)
