"""Requests for one znode: TTLs, protected writes, and further operations of a multi."""

from typing import Final

from coord_protocol.jute import Record, boolean, buffer, int32, int64, pathname, ustring
from coord_protocol.records import RequestAclsField


class RaiseSequenceRequest(Record):
    """Raise a znode's count of created children, from which its sequential children get their numbers.

    This is an operation of a multi, with the opcode 1028. To watches, it looks like a write of the same data. If that
    data is longer than 4 KiB, the history records the operation like an ACL change instead, which resumable watches do
    not report.

    The operation fails with BadVersion if the count would decrease. The client needs the permission ADMIN, unless the
    same multi has created the znode. Only the superuser may raise the root's count.
    """

    path: pathname
    creates: int64


ANY_ZXID: Final = -1
"""Value of `CheckChildrenRequest.pzxid` that matches any zxid."""

MAX_CHECKED_CHILDREN: Final = 64
"""Maximum number of names in one `CheckChildrenRequest`. A server pauses only between the operations of a multi."""


class CheckChildrenRequest(Record):
    """Check that children of the znode `path` are unchanged, as an operation of a multi.

    `mzxids`: the expected `Stat.mzxid` of each child in `names`. Unlike a version, the mzxid also changes if the child
    is deleted and created again. `pzxid`: the znode's own `Stat.pzxid`, which changes whenever a child is created or
    deleted; -1 to accept any. For a missing znode, both zxids are 0.

    The check fails with BadVersion. The client needs READ on the znode, and on the named children.
    """

    path: pathname
    pzxid: int64
    names: list[ustring]
    mzxids: list[int64]


class EnsurePathRequest(Record):
    """Create a znode and its missing ancestors unless the znode exists, as an operation of a multi.

    `flags` is the `CreateMode` PERSISTENT, AUTOMATIC or PERSISTENT_WITH_TTL, which uses `ttl_ms`. The ancestors get the
    same `acl` and no data. They are automatic if the znode is automatic, and otherwise persistent.
    """

    path: pathname
    data: buffer
    acl: RequestAclsField
    flags: int32
    ttl_ms: int64


class PutTTLRequest(Record):
    """Create a znode with a TTL, or replace the data and the TTL of such a znode.

    The request needs the same permission as a create or a setData, respectively. An existing znode keeps its ACL. The
    request fails with NodeExists if the znode has no TTL.
    """

    path: pathname
    data: buffer
    acl: RequestAclsField
    ttl_ms: int64


class PutProtectedRequest(Record):
    """Create a znode with `acl`, or replace the data of a znode whose ACL grants no more than `acl` does.

    The request fails with BadVersion if the znode's ACL grants more. A `ttl_ms` other than 0 has the same effect as in
    a `PutTTLRequest`. Like a multi, the request is refused in a CRDT subtree.
    """

    path: pathname
    data: buffer
    acl: RequestAclsField
    ttl_ms: int64


class GetTTLRequest(Record):
    """Read a znode's TTL, and also its data unless `omits_data` is set. The client needs READ."""

    path: pathname
    omits_data: boolean


class GetTTLResponse(Record):
    """The TTL of a znode. `ttl_ms` is 0 for other kinds of znodes.

    `remaining_ms`: time until the znode expires, counted from the last log entry that the server has applied. It is 0
    if the znode has expired, and -1 if the znode has children or no TTL. getTTL2 disregards the children, as
    `AddWithTTLRequest` does. It also reports 0 for an automatic parent that only waits for its deletion.
    """

    ttl_ms: int64
    remaining_ms: int64
    data: buffer


MAX_NUMBER_LENGTH: Final = 64
"""Maximum length of a number in an `AddRequest`, and of the sum."""


class AddRequest(Record):
    """Add `amount` to the number in a znode's data, as an operation of a multi. The client needs READ and WRITE.

    All numbers are decimal text: integers, or floating-point numbers if `is_float` is set. A znode without data has the
    value `default`, and so has a znode whose TTL has passed. The operation fails with MarshallingError if the data is
    not such a number, and with BadArguments if the sum is too long.
    """

    path: pathname
    amount: ustring
    default: ustring
    is_float: boolean


UNSPECIFIED_TTL: Final = -1
"""`ttl_ms` of an `AddWithTTLRequest` whose caller has not chosen a TTL."""


class AddWithTTLRequest(Record):
    """Add to a number as `AddRequest` does, and replace the znode's TTL, as an operation of a multi.

    A `ttl_ms` of 0 removes a TTL. So does -1 if the TTL has passed, but it fails with NodeExists while a TTL is
    running. A znode whose TTL has passed has the value `default` even if it has children.

    To give a TTL to a znode without one, the client needs DELETE on the parent. That fails with NodeExists for an
    ephemeral znode, the root or a system znode.
    """

    path: pathname
    amount: ustring
    default: ustring
    is_float: boolean
    ttl_ms: int64


class AddResponse(Record):
    """The number before the addition."""

    previous: ustring
