"""Repair of a damaged data directory, so that the member can restore the lost data from the other members.

The log is replaced by its intact beginning. The damaged files are kept, with `DAMAGED` in their names, until the member
is intact again: they may contain entries that no other member has.

A crash during the repair does no harm. The first step records in the identity that data is lost
(`coord.core.raft.recovery`). The last step gives the identity the next incarnation. After a crash between these steps,
the next start undoes the repair (`undo_repair`). The new log is one segment with a higher number than all damaged
segments, so `undo_repair` can tell them apart.
"""

import re
from dataclasses import replace
from typing import Final

from coord.core.raft.ready import NO_TOKEN, Persist
from coord.core.raft.types import BEGINNING, Integrity, LogId, MemberId
from coord.server.storage.errors import CorruptIdentity
from coord.server.storage.files import Files
from coord.server.storage.identity import Identity, read_identity, write_identity
from coord.server.storage.records import EMPTY_LOG_HASH, SECTOR_BYTES, SEGMENT_NAME
from coord.server.storage.recovery import LogRecovery, Recovered
from coord.server.storage.snapshot_files import SNAPSHOT_NAME, SNAPSHOTS_NAME, SnapshotFiles
from coord.server.storage.wal import Wal

DAMAGED: Final = ".damaged-"


def repair(files: Files, fallback: Identity, *, keeps_intact: bool = True) -> LogId:
    """Replace the damaged log of a locked directory. Return the position up to which the log is kept.

    `fallback` is used if the directory's own identity is damaged or missing. With `keeps_intact=False`, the snapshots
    and the log before the damage are set aside too. The member's local values are always kept.

    Raises `ForeignDirectory` or `NewerFormat`.
    """
    # Record the loss before anything else changes.
    try:
        identity = read_identity(files) or fallback
    except CorruptIdentity:
        identity = fallback
    identity = replace(identity, integrity=Integrity.LOST)
    snapshot_directory = files.subdirectory(SNAPSHOTS_NAME)
    write_identity(files, identity)

    # Read the log up to the damage.
    suffix = f"{DAMAGED}{identity.incarnation}"
    last_sequence = max([int(name[:10]) for name in files.names() if SEGMENT_NAME.fullmatch(name)], default=0)
    member = MemberId(identity.member)
    found = LogRecovery(files, member).run_until_damage()
    values = found.values
    if not keeps_intact:
        found = Recovered()
        _add_suffix(snapshot_directory, SNAPSHOT_NAME, suffix)

    # Keep the newest snapshot, and the entries after it if the log's hash chain passes through that snapshot.
    snapshots = SnapshotFiles(snapshot_directory, identity.cluster)
    newest = snapshots.newest
    start = BEGINNING if newest is None else newest.log_id
    log_hash = EMPTY_LOG_HASH if newest is None else newest.summary.log_hash
    batches = []
    if found.hashes.start.index <= start.index and found.hashes.hash_at(start) == log_hash:
        batches = [batch for batch in found.batches if batch.first > start.index]

    # Set the old segments aside, and write the new log.
    _add_suffix(files, SEGMENT_NAME, suffix)
    restart_at = start if start != BEGINNING else None
    # The new segment is only as large as its one batch.
    log = Wal(files, member, Recovered(sequence=last_sequence), SECTOR_BYTES, snapshots.summary_at)
    log.write([Persist(NO_TOKEN, found.hard_state, None, batches, restart_at, values=values)])
    snapshots.close()

    # The next incarnation marks the repair as complete: `undo_repair` no longer matches the suffix.
    write_identity(files, replace(identity, incarnation=identity.incarnation + 1))
    return LogId(batches[-1].last, batches[-1].term) if batches else start


def _add_suffix(files: Files, pattern: re.Pattern[str], suffix: str) -> None:
    """Add a suffix to the names of files, the newest first."""
    for name in reversed([name for name in files.names() if pattern.fullmatch(name)]):
        files.rename(name, name + suffix)
        files.sync_directory()


def undo_repair(files: Files, incarnation: int) -> None:
    """If a repair was interrupted, remove its new log, and give the damaged files their names back. `incarnation`: the
    incarnation in the directory's identity."""
    suffix = f"{DAMAGED}{incarnation}"
    for directory in (files, files.subdirectory(SNAPSHOTS_NAME)):
        damaged = [name for name in directory.names() if name.endswith(suffix)]
        if damaged:
            # The repair's new segment is numbered after all damaged segments.
            for name in directory.names():
                if SEGMENT_NAME.fullmatch(name) and name > damaged[-1]:
                    directory.remove(name)
            directory.sync_directory()
        for name in damaged:
            directory.rename(name, name.removesuffix(suffix))
            directory.sync_directory()


def remove_damaged(files: Files) -> None:
    """Delete the damaged files of an earlier repair: the member has restored their data."""
    for directory in (files, files.subdirectory(SNAPSHOTS_NAME)):
        for name in directory.names():
            if DAMAGED in name:
                directory.remove(name)
