"""The incarnations of the members, as the log on this member's disk records them.

After a restart, the state machine has only the state of the last snapshot, until a leader commits again. Even before
that, this member must recognize a peer that returns with an old copy of its data directory. Otherwise the two could
elect a leader together.
"""

from collections.abc import Sequence

from coord.core.raft.types import EntryBatch, Index, MemberId
from coord.core.state.log.commands import decode_blocks


class StoredIncarnations:
    """Highest incarnation of each member in the entry batches that were loaded from the disk."""

    def __init__(self, batches: Sequence[EntryBatch]) -> None:
        self._end = batches[-1].last if batches else Index(0)
        self._incarnations: dict[int, int] = {}
        for batch in batches:
            for block in decode_blocks(batch):
                self._incarnations[block.member] = max(block.incarnation, self._incarnations.get(block.member, 0))

    def find_incarnation(self, member: MemberId, applied: int) -> int:
        """Return the highest incarnation of `member` in the stored log, or 0 if the log has no command of that member.
        Also returns 0 once `applied` has reached the end of the stored log, because the state machine then knows the
        incarnation."""
        return self._incarnations.get(member, 0) if applied < self._end else 0
