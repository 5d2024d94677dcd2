"""Converts the requests that change leases (`coord_protocol.leases`) into commands."""

from collections.abc import Mapping
from functools import partial

from coord.core.frontend import reply_encoding
from coord.core.frontend.handlers.contending import check_contend
from coord.core.frontend.handlers.inheritance import prepare_acl
from coord.core.frontend.handlers.writes import MultiRules, Proposal, WriteHandler, count_operations
from coord.core.frontend.request import BODY, Caller, RequestRefused
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log.command_bodies import logged_acl
from coord_protocol.errors import Code
from coord_protocol.extensions.operators import EndLeaseRequest
from coord_protocol.leases import (
    AcquireLeaseRequest,
    CreateWithLeaseRequest,
    ReleaseLeaseRequest,
    RenewLeaseRequest,
    TakeOverLeaseRequest,
    validate_owner,
    validate_ttl,
)
from coord_protocol.requests import OpCode


def lease_handlers(rules: MultiRules) -> Mapping[int, WriteHandler]:
    """Return the handlers of this module by opcode."""
    return {
        OpCode.ACQUIRE_LEASE: WriteHandler(partial(_acquire, rules), reply_encoding.lease),
        OpCode.RENEW_LEASE: WriteHandler(_renew, reply_encoding.lease),
        OpCode.RELEASE_LEASE: WriteHandler(_release, reply_encoding.done),
        OpCode.TAKE_OVER_LEASE: WriteHandler(_take_over, reply_encoding.lease),
        OpCode.CREATE_WITH_LEASE: WriteHandler(partial(_create, rules), reply_encoding.created2),
        OpCode.END_LEASE: WriteHandler(_end, reply_encoding.done),
    }


def _acquire(rules: MultiRules, caller: Caller, frame: bytes) -> Proposal:
    request = AcquireLeaseRequest.decode(frame, BODY)
    _validate(request.owner, request.ttl_ms)
    count = check_contend(rules, caller, request)
    acl = logged_acl(request.acl)
    body = bodies.AcquireLease(request.path, request.owner, request.ttl_ms, acl, request.root, request.gives_up)
    return prepare_acl(rules.machine, caller, body, count)


def _renew(caller: Caller, frame: bytes) -> Proposal:
    request = RenewLeaseRequest.decode(frame, BODY)
    _validate(request.owner, request.ttl_ms)
    return bodies.RenewLease(request.path, request.owner, request.token, request.ttl_ms), 1


def _release(caller: Caller, frame: bytes) -> Proposal:
    request = ReleaseLeaseRequest.decode(frame, BODY)
    _validate(request.owner)
    return bodies.ReleaseLease(request.path, request.owner, request.token), 1


def _take_over(caller: Caller, frame: bytes) -> Proposal:
    request = TakeOverLeaseRequest.decode(frame, BODY)
    _validate(request.owner)
    return bodies.TakeOverLease(request.path, request.owner, request.token), 1


def _create(rules: MultiRules, caller: Caller, frame: bytes) -> Proposal:
    request = CreateWithLeaseRequest.decode(frame, BODY)
    _validate(request.owner)
    acl = logged_acl(request.acl)
    body = bodies.CreateWithLease(
        request.path, request.data, acl, request.is_sequential, request.lock, request.owner, request.token
    )
    return prepare_acl(rules.machine, caller, body, count_operations(caller, request.acl))


def _end(caller: Caller, frame: bytes) -> Proposal:
    return bodies.EndLease(EndLeaseRequest.decode(frame, BODY).lease_id), 1


def _validate(owner: str, ttl_ms: int | None = None) -> None:
    """Raise `RequestRefused` for an invalid owner or TTL."""
    try:
        validate_owner(owner)
        if ttl_ms is not None:
            validate_ttl(ttl_ms / 1000)
    except ValueError as error:
        raise RequestRefused(Code.EXTENSION_ERROR, str(error)) from None
