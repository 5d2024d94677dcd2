"""Results of a turn: what the driver has to do, and events for its logs.

The package's docstring describes the duties of the driver and their order.
"""

import msgspec

from coord.core.raft.membership import Configuration
from coord.core.raft.messages import Outgoing
from coord.core.raft.types import EntryBatch, HardState, Index, Integrity, LogId, MemberId, Term

NO_TOKEN = 0
"""Token of a `Persist` that the storage creates itself. Raft does not wait for such a write."""


class Persist(msgspec.Struct, frozen=True):
    """One write to the disk: set the hard state, truncate the log, append, set values and the integrity; in this order.
    A crash may leave a prefix."""

    token: int
    """Number of this write: 1, 2, 3, … Call `persisted(token)` when this write and all earlier writes are durable."""
    hard_state: HardState | None
    """New term and vote; None if unchanged."""
    truncate_from: Index | None
    """Delete every entry batch that starts at this index or later, before appending `batches`. None: delete nothing."""
    batches: list[EntryBatch]
    restart_at: LogId | None = None
    """Delete all entry batches and continue the log after this position, at which a snapshot is durable. None: no
    restart. Never set together with `truncate_from`."""
    integrity: Integrity | None = None
    """New integrity of this member; None if unchanged."""
    values: dict[bytes, bytes] | None = None
    """Local values to store, by key (`Stored.values`). An empty value deletes all keys that begin with its key."""


class ReadReady(msgspec.Struct, frozen=True, gc=False):
    """A read is linearizable from a state that has applied all entries up to `index`. The index may not be committed
    yet. If the leader changes before it is, ask again: the new leader's log may be shorter."""

    request: int
    index: Index


class BecameLeader(msgspec.Struct, frozen=True, gc=False):
    """This member won the election of `term` and has appended its no-op entry."""

    term: Term


class BecameFollower(msgspec.Struct, frozen=True, gc=False):
    """This member follows `leader` in `term`, or waits for a leader if it is None."""

    term: Term
    leader: MemberId | None


class ElectionStarted(msgspec.Struct, frozen=True, gc=False):
    """This member asks for votes for `term`; with `pre`, for pre-votes."""

    term: Term
    pre: bool
    silence: float | None
    """Seconds since the last message from the leader; None if this member followed no leader."""


class Voted(msgspec.Struct, frozen=True, gc=False):
    """This member voted for `candidate` in `term`. The answer is sent when the vote is durable."""

    term: Term
    candidate: MemberId


class FoundingDelayed(msgspec.Struct, frozen=True, gc=False):
    """This member has no data, and lacks the votes of these members to found the cluster."""

    missing: tuple[MemberId, ...]


class QuorumLost(msgspec.Struct, frozen=True, gc=False):
    """This leader had no answers from a majority for an election timeout, and steps down (Ongaro's thesis, section
    6.2)."""

    term: Term


class Truncated(msgspec.Struct, frozen=True, gc=False):
    """Entries first … last conflicted with the leader's log and were deleted. None of them was committed."""

    first: Index
    last: Index


class DiskStalled(msgspec.Struct, frozen=True, gc=False):
    """The disk of this leader has not responded for some seconds, unlike other disks. The leadership is transferred."""

    term: Term
    seconds: float


class TransferStarted(msgspec.Struct, frozen=True, gc=False):
    """This leader accepts no more proposals, and transfers the leadership to `target` as soon as that member's log is
    up-to-date. A transfer that turns to further successors has one such event for each, and any of them may take
    over."""

    term: Term
    target: MemberId


class TransferAborted(msgspec.Struct, frozen=True, gc=False):
    """The target did not take over within an election timeout; this leader continues."""

    term: Term
    target: MemberId


class IntegrityChanged(msgspec.Struct, frozen=True, gc=False):
    """This member learned that it has lost data, or has restored the lost data (`recovery`)."""

    integrity: Integrity


class PeerRecovers(msgspec.Struct, frozen=True, gc=False):
    """This leader learned that a peer has lost data, and starts to restore that data."""

    term: Term
    peer: MemberId


class MembersChanged(msgspec.Struct, frozen=True, gc=False):
    """This leader appended a new configuration at `index`; it is not committed yet."""

    term: Term
    index: Index
    configuration: Configuration


RaftEvent = (
    BecameLeader
    | BecameFollower
    | ElectionStarted
    | Voted
    | FoundingDelayed
    | QuorumLost
    | Truncated
    | DiskStalled
    | TransferStarted
    | TransferAborted
    | IntegrityChanged
    | PeerRecovers
    | MembersChanged
)
"""Events for logs and metrics only."""


class Ready(msgspec.Struct, frozen=True):
    """Everything that the driver has to do after a turn. Each item is returned once."""

    messages: list[Outgoing]
    """Messages that can be sent at once, before `persist` is durable: Raft holds back those that depend on it."""
    persist: Persist | None
    committed: list[EntryBatch]
    """Entry batches to apply now, in order; each exactly once in the lifetime of this `Raft` object."""
    reads: list[ReadReady]
    events: list[RaftEvent]
