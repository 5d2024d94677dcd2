"""Damage to the files on a simulated disk, beyond what a power failure may do."""

from coord.core.raft.log import COMMITTED
from coord.server.storage.records import BATCH_HEAD, MAGIC, SECTOR_BYTES, LogRecord, RecordKind, decode_records
from coord.testing.sim.servers.disk import DiskImage


def corrupt(image: DiskImage, name: str) -> None:
    """Corrupt some bytes of the file."""
    inode = image.names[name]
    for _ in range(image.rng.choice((1, 1, 3, SECTOR_BYTES))):
        at = image.rng.randrange(len(inode.durable))
        inode.durable[at] = inode.cached[at] = inode.cached[at] ^ image.rng.randint(1, 255)


def damage_log(image: DiskImage) -> bool:
    """Corrupt the log where recovery can notice it: before the last two batches. Return False if the log is too
    short."""
    batches = [
        (inode, at)
        for name, inode in sorted(image.names.items())
        if name.endswith(".wal")
        for at in range(0, len(inode.durable), SECTOR_BYTES)
        if inode.durable.startswith(MAGIC, at)
    ]
    if len(batches) < 3:
        return False
    inode, at = image.rng.choice(batches[:-2])
    at += image.rng.randrange(BATCH_HEAD.size)
    inode.durable[at] = inode.cached[at] = inode.cached[at] ^ image.rng.randint(1, 255)
    return True


def lose_writes(image: DiskImage) -> bool:
    """Replace the log's last batches by zeros, up to three that contain only entries, marks and commit indexes.
    Return whether entries are lost."""
    name = max(name for name in image.names if name.endswith(".wal"))
    inode = image.names[name]
    offsets = [at for at in range(0, len(inode.durable), SECTOR_BYTES) if inode.durable.startswith(MAGIC, at)]
    entries = 0
    for lost, at in enumerate(offsets[:0:-1]):
        length = BATCH_HEAD.unpack_from(inode.durable, at)[3]
        records, _ = decode_records(bytes(inode.durable[at + BATCH_HEAD.size :][:length]))
        if lost == 3 or not all(map(_may_be_lost, records)):
            break
        inode.durable[at:] = inode.cached[at:] = bytes(len(inode.durable) - at)
        entries += sum(record.kind == RecordKind.ENTRY_BATCH for record in records)
    return entries > 0


def _may_be_lost(record: LogRecord) -> bool:
    """Return whether the leader can repair the silent loss of a record."""
    if record.kind == RecordKind.VALUE:
        return record.data[: record.count] == COMMITTED
    return record.kind in (RecordKind.ENTRY_BATCH, RecordKind.MARK)
