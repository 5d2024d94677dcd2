"""Events of a member, for the server's log and its data directory. No decision of the replica depends on them."""

import msgspec

from coord.frontend.events import FrameTooLong, LimitReached, ReplyTooLong, RequestFailed
from coord.raft.configuration import Membership
from coord.raft.ready import RaftEvent
from coord.raft.types import MemberId
from coord.replica.inputs import DiskRoom
from coord.tree.alerts import Alert


class ClusterKnown(msgspec.Struct, frozen=True, gc=False):
    """Event: the log says which cluster this is. Reported once per start."""

    cluster_id: int


class MembersKnown(msgspec.Struct, frozen=True, gc=False):
    """Event: this is the newest configuration in the log, committed or not. Reported at the start and after each
    change, also when the configuration reverts to an earlier one because the newer one was not committed."""

    membership: Membership


class DiskFull(msgspec.Struct, frozen=True, gc=False):
    """This leader refuses commands that need space, because the disks of `members` are full; or it accepts them again,
    if there are none."""

    members: list[MemberId]


class FeatureLevelRaised(msgspec.Struct, frozen=True, gc=False):
    """Event: all members support this feature level, and it is in force from now on (`coord.tree.feature_levels`)."""

    level: int


class SnapshotTaken(msgspec.Struct, frozen=True, gc=False):
    """Event: a snapshot of this server's state is durable."""

    index: int
    size: int


class SnapshotInstalled(msgspec.Struct, frozen=True, gc=False):
    """Event: this server lagged so far behind that it installed another member's snapshot."""

    index: int
    before: int
    """Last index that this server had applied before."""


class ContentRefused(msgspec.Struct, frozen=True, gc=False):
    """Event: a snapshot or a command from another member was rejected. The link stays open."""

    sender: int
    reason: str


class PeerRefused(msgspec.Struct, frozen=True, gc=False):
    """Event: a message from this member was ignored, because no correct member can have sent it. The link must be
    closed."""

    sender: MemberId
    reason: str


class Audited(msgspec.Struct, frozen=True, gc=False):
    """Event: a client has requested a change. Only with `ReplicaConfig.audit`."""

    session: int
    session_name: str
    address: str
    identities: tuple[tuple[str, str], ...]
    is_operator: bool
    request: bytes
    """The request's frame, without its length."""
    reply: bytes | None
    """The reply's frame, with its length; None if the outcome is unknown."""
    zxid: int
    """Entry of the log that decided the outcome; 0 if it was decided elsewhere."""


Event = (
    RaftEvent
    | Audited
    | ClusterKnown
    | MembersKnown
    | FeatureLevelRaised
    | FrameTooLong
    | LimitReached
    | RequestFailed
    | ReplyTooLong
    | Alert
    | SnapshotTaken
    | SnapshotInstalled
    | ContentRefused
    | DiskRoom
    | DiskFull
    | PeerRefused
)
"""Events are meant for the server's log and its data directory; the replica does not depend on them."""
