"""The requests that hold a lock for a fixed time.

A *lease* owns one holding contender of a lock (`coord_protocol.locks`), and any number of other znodes, its *keys*. The
lock's path and an *owner*, which the client chooses, identify the lease. An owner has at most one lease on a lock.

    a session's contender ── acquireLease ──► a lease's contender ── takeOverLease ──► a session's contender

A contender waits under its session, and moves to a lease only when it holds the lock, so a waiter that dies does not
block the lock for a whole TTL. A move keeps the contender's place in the queue and its fencing token, the `czxid`. It
raises the contender's version, so that earlier fences fail.

The lease ends when its TTL has passed, or when its contender is deleted or taken over. The same log entry deletes its
keys.

After a restore, a lease has a new contender and no keys. Until its owner acquires it again, all requests except
acquireLease and releaseLease fail with NoLease.

Each request needs READ, CREATE and DELETE on the lock, and READ and WRITE on the lease's contender.
"""

from typing import Final

from coord_protocol.jute import Record, boolean, buffer, int32, int64, pathname, ustring
from coord_protocol.records import RequestAclsField

MIN_LEASE_TTL_MS: Final = 1000
"""Minimum TTL of a lease. A shorter lease could expire before its reply has arrived."""

MAX_LEASE_TTL_MS: Final = 366 * 24 * 3600 * 1000
"""Maximum TTL of a session or lease: one year."""

MAX_OWNER_LENGTH: Final = 256
"""Maximum number of characters in an owner. Any host name fits."""

MAX_REPLY_NAME_LENGTH: Final = 100
"""Maximum number of characters of a name in a `LeaseResponse`. The servers remember these replies."""

ANY_TOKEN: Final = 0
"""The `token` of a request that acts on the owner's current lease, whatever its token is."""


def validate_owner(owner: str) -> None:
    """Raise `ValueError` if a text cannot be the owner of a lease."""
    if not owner.strip():  # otherwise all scripts with an unset variable would share one lease
        raise ValueError("the owner of a lease is empty; pass a unique id, such as the id of a run or a booking")
    if len(owner) > MAX_OWNER_LENGTH:
        raise ValueError(f"the owner of a lease has {len(owner)} characters; use at most {MAX_OWNER_LENGTH}")
    if not owner.isprintable():
        raise ValueError(f"the owner {owner!r} of a lease has unprintable characters; remove them")


def validate_ttl(seconds: float) -> None:
    """Raise `ValueError` if a number of seconds cannot be the TTL of a lease."""
    if not MIN_LEASE_TTL_MS <= seconds * 1000 <= MAX_LEASE_TTL_MS:
        raise ValueError(f"the ttl of a lease must be between 1 s and 366 days, not {seconds} s")


class AcquireLeaseRequest(Record):
    """Join the queue of a lock as with a `ContendRequest`, and move the contender to a new lease if it holds the lock.

    The contender's data is `owner`. If the contender has to wait, the client sends a `LockStatusRequest` with
    `lease_owner`, and repeats this request after the grant.

    If a recent release by another session may have overtaken this request, the contender stays with the session even
    if it holds the lock. The client then proceeds as if the contender had to wait.

    If the owner already has a lease, the request renews that lease, and deletes the session's own contender. It fails
    with NodeExists if that lease has another number of permits.
    """

    path: pathname
    owner: ustring
    ttl_ms: int64
    acl: RequestAclsField
    root: pathname
    gives_up: boolean


class RenewLeaseRequest(Record):
    """Make a lease last for at least `ttl_ms` from now. The other fields are as in a `ReleaseLeaseRequest`."""

    path: pathname
    owner: ustring
    token: int64
    ttl_ms: int64


class ReleaseLeaseRequest(Record):
    """End the lease of `owner` on the lock `path`.

    The request fails with NoLease if there is no such lease, or if `token` is neither its fencing token nor 0.
    """

    path: pathname
    owner: ustring
    token: int64


class TakeOverLeaseRequest(Record):
    """Move a lease's contender to the client's session, and end the lease.

    The fields are as in a `ReleaseLeaseRequest`. The request fails with NotEmpty if the lease has keys.
    """

    path: pathname
    owner: ustring
    token: int64


class CreateWithLeaseRequest(Record):
    """Create a key of a lease. `lock`, `owner` and `token` name the lease, as in a `ReleaseLeaseRequest`."""

    path: pathname
    data: buffer
    acl: RequestAclsField
    is_sequential: boolean
    lock: pathname
    owner: ustring
    token: int64


class LeaseResponse(Record):
    """The name of a `contender` after the request, its fencing `token`, and its `version`.

    `session_id` is 0 if a lease owns the contender. Otherwise it is the client's session, under which the contender
    waits, or which has taken it over.

    If a request with `gives_up` did not get the lock, `contender` is "", and `holder_name` is as in a
    `LockStatusResponse`.
    """

    contender: ustring
    token: int64
    version: int32
    session_id: int64
    holder_name: ustring = ""
