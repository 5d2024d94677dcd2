"""Bodies of the rare commands, which the log stores in msgpack (`coord.core.state.log.commands`).

The type of a field states its valid values. A server checks the types when it creates a command, and the leader checks
them when another member forwards a command. So the log contains only valid bodies.

The names, types and limits of the fields are part of the log's format: a member cannot apply a body that differs from
its own definition. To change a body, add a new command at a new feature level.
"""

from typing import Annotated, Final, Self

import msgspec
from msgspec import Meta

from coord.core.state.znodes.acl import MAX_ID_LENGTH
from coord.core.state.znodes.znode import MAX_ZNODE_TTL_MS
from coord_protocol.extensions import MAX_CHECKED_CHILDREN, MAX_NUMBER_LENGTH
from coord_protocol.queues import MAX_TEXT_LENGTH, Settlement

# Limits of what clients may store besides znodes: every member holds these values in memory, and the lists of leases
# show them.
MAX_NAME_LENGTH: Final = 1024
"""Maximum number of characters in the name of a session or lease, and in an address."""

MAX_META_BYTES: Final = 64 * 1024
"""Maximum size of a lease's metadata."""

MAX_LEASE_TTL_MS: Final = 366 * 24 * 3600 * 1000
"""Maximum TTL of a session or lease: one year."""

Int64 = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]
_UInt32 = Annotated[int, Meta(ge=0, lt=2**32)]
_UInt64 = Annotated[int, Meta(ge=0)]  # msgpack has no larger integers
_Ttl = Annotated[int, Meta(ge=0, le=MAX_LEASE_TTL_MS)]
_Name = Annotated[str, Meta(max_length=MAX_NAME_LENGTH)]
_IdentityPart = Annotated[str, Meta(max_length=MAX_ID_LENGTH)]
_Delay = Annotated[int, Meta(ge=0, le=MAX_ZNODE_TTL_MS)]
_Text = Annotated[str, Meta(max_length=MAX_TEXT_LENGTH)]
_Number = Annotated[str, Meta(max_length=MAX_NUMBER_LENGTH)]

_SHORT_LIST: Final = Meta(max_length=10_000)
"""Limit for the lists that a leader creates, far above their real length. A body is decoded without a pause."""


# Unknown fields are forbidden because msgspec skips them recursively. Whether that succeeds depends on the depth of the
# stack, and so could differ between members.
class Body(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The arguments of a rare command."""

    def encode(self) -> bytes:
        """Return the body in msgpack. The values are not checked."""
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode and check a body. Raises `msgspec.DecodeError`, or `UnicodeDecodeError` for an invalid text."""
        return msgspec.msgpack.decode(data, type=cls)


class MemberStatement(Body, frozen=True):
    """A member's statement about itself. The leader does not admit it from any other member."""

    member: _UInt32


class AddAuth(Body, frozen=True):
    """An identity to add to the session."""

    scheme: _IdentityPart
    name: _IdentityPart


class NameSession(Body, frozen=True):
    """The session's new name."""

    name: _Name


class LeaseGrant(Body, frozen=True):
    """A lease to create."""

    ttl_ms: _Ttl
    name: _Name
    meta: Annotated[bytes, Meta(max_length=MAX_META_BYTES)]


class EndLease(Body, frozen=True):
    """The id of the lease to end. An operator may also give the id of a session."""

    lease: Int64


class Recall(Body, frozen=True):
    """The number below which the client has the outcomes of its writes."""

    acknowledged: Int64


class Add(Body, frozen=True, array_like=True):
    """An addition: see `AddRequest`."""

    amount: _Number
    default: _Number
    is_float: bool


class CheckChildren(Body, frozen=True, array_like=True):
    """A check of children: see `CheckChildrenRequest`."""

    pzxid: Int64
    mzxids: Annotated[dict[str, Int64], Meta(max_length=MAX_CHECKED_CHILDREN)]


class CheckLease(Body, frozen=True, array_like=True):
    """The id of the lease that must be alive."""

    lease: Int64


class Claim(Body, frozen=True, array_like=True):
    """A claim of an item: see `ClaimRequest`."""

    holder: _Text
    retry_delay_ms: _Delay
    only_new: bool = False


class Settle(Body, frozen=True, array_like=True):
    """The end of a claim: see `SettleRequest`."""

    how: Settlement
    delay_ms: _Delay
    error: _Text


class CreateSession(Body, frozen=True):
    """A session to create, with the address of its client, and its client's identity. An empty scheme means none."""

    timeout_ms: _Ttl
    address: _Name
    name: _Name
    scheme: _IdentityPart = ""
    subject: _IdentityPart = ""


class AttachSession(Body, frozen=True):
    """A session, with the timeout, the client address and the identity of its new connection."""

    session: Int64
    timeout_ms: _Ttl
    address: _Name
    scheme: _IdentityPart = ""
    subject: _IdentityPart = ""


class InitCluster(Body, frozen=True):
    """The identity of a new cluster."""

    cluster_id: _UInt64
    secret: bytes
    closed_root: bool


class Announce(MemberStatement, frozen=True):
    """A member's `Addresses`, and the highest feature level that its release supports."""

    client: str
    peer: str
    directory: _UInt64
    is_published: bool
    level: _UInt32
    avoids_leadership: bool = False


class GiveUpChange(Body, frozen=True):
    """The index of the change of members to abandon, and a message for the operator."""

    index: Int64
    reason: str


class RaiseFeatureLevel(Body, frozen=True):
    """A feature level to activate, and the members that support it."""

    level: _UInt32
    members: Annotated[tuple[_UInt32, ...], _SHORT_LIST]


class Prune(Body, frozen=True):
    """The znodes that the leader has found to be expired."""

    paths: Annotated[tuple[str, ...], _SHORT_LIST]


class LimitState(Body, frozen=True):
    """The new limit of the state."""

    max_bytes: Int64


class WritesHandedOver(MemberStatement, frozen=True):
    """A member's statement that the log contains its last CRDT writes (`coord.core.state.subtrees.merging`)."""

    applied_index: Int64
    leaves_at: Int64
