"""The commands that grant, renew and end plain leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.core.state.log import command_bodies as bodies
from coord.core.state.outcomes import (
    Outcome,
    Steps,
)
from coord.core.state.sessions.leases import EndReason, Lease, Session
from coord.core.state.znodes.acl import APPLICATION, SUPER
from coord.core.state.znodes.znode import ROOT
from coord_protocol.errors import Code
from coord_protocol.extensions import LEASE_ENDED

if TYPE_CHECKING:
    from coord.core.state.machine import Machine

LEASES_SHARE = 1 / 4
"""Fraction of the limit of the state (`Tree.max_bytes`) that plain leases may fill."""

_REVOKE_LEASES = "revoke some of the leases in `coord lease list`"


def lease_grant(machine: Machine, body: bodies.LeaseGrant, session: Session, zxid: int) -> Outcome:
    # Only tenants may grant leases, because a lease can take memory for a year after its client has left.
    if not machine.indexes.is_tenant(session.identities):
        return Code.NO_AUTH
    lease = Lease(zxid, body.ttl_ms, name=body.name, meta=body.meta)
    lease.identities = tuple(identity for identity in session.identities if identity[0] == APPLICATION)

    leases_bytes = machine.leases.plain_bytes
    # No quota counts leases, so they have a limit of their own. Otherwise leases alone could fill the state.
    if leases_bytes + lease.size > machine.tree.max_bytes * LEASES_SHARE:
        return machine.tree.refuse(f"leases take their share of limits.max_state_bytes; {_REVOKE_LEASES}")
    if machine.tree.refuses(ROOT, leases_bytes, overhead_bytes=lease.size):
        return Code.QUOTA_EXCEEDED
    if not machine.leases.add(lease, machine.clock_ms):
        return machine.tree.refuse(f"the memory for leases (MAX_LEASES_BYTES) is full; {_REVOKE_LEASES}")
    return lease


def lease_keep_alive(machine: Machine, body: bodies.LeaseKeepAlive, session: Session, zxid: int) -> Outcome:
    remaining = []
    for lease_id in body.leases:
        lease = machine.leases.lease(lease_id)
        if lease is not None:
            lease.deadline_ms = machine.clock_ms + lease.span_ms
        remaining.append(LEASE_ENDED if lease is None else lease.ttl_ms)
    return remaining


def lease_revoke(machine: Machine, body: bodies.LeaseRevoke, session: Session, zxid: int) -> Outcome | Steps:
    lease = machine.leases.lease(body.lease)
    return Code.NO_LEASE if lease is None else machine.end_lease(lease, EndReason.RELEASED, zxid, session)


def end_lease(machine: Machine, body: bodies.EndLease, session: Session, zxid: int) -> Outcome | Steps:
    if SUPER not in session.identities:
        return Code.NOT_OPERATOR
    lease = machine.leases.table.get(body.lease)
    return Code.NO_LEASE if lease is None else machine.end_lease(lease, EndReason.REVOKED, zxid, session)
