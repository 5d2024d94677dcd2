"""State that recovery loads from the disk when a member starts."""

import msgspec

from coord.core.raft.membership import UNKNOWN_MEMBERSHIP, Membership
from coord.core.raft.types import BEGINNING, EntryBatch, HardState, Integrity, LogId, Term


class Stored(msgspec.Struct, frozen=True):
    """State found on the disk; `Stored.nothing()` for a member that starts for the first time."""

    hard_state: HardState
    batches: list[EntryBatch]
    start: LogId = BEGINNING
    """Log position that the first of `batches` follows; earlier entries are removed."""
    snapshot: LogId = BEGINNING
    """Log position of the newest valid snapshot: not before `start`, and not after the last of `batches`, if there are
    any. BEGINNING if there is no snapshot."""
    membership: Membership = UNKNOWN_MEMBERSHIP
    """Newest configuration in the snapshot."""
    integrity: Integrity = Integrity.INTACT
    values: dict[bytes, bytes] = {}
    """Local values of this member, by key (`Log.keep`). They are not replicated."""

    @classmethod
    def nothing(cls) -> Stored:
        """Return the state of an empty disk."""
        return cls(HardState(Term(0), None), [])
