"""Stores the snapshots of a state machine in znodes, and truncates its log.

    /bank/snapshots           data: a line for each snapshot, with its position, name, size and hash; the newest is last
    /bank/snapshots/NAME/7    data: the eighth chunk of the snapshot NAME, compressed with zlib
    /bank/snapshot-lock       held by the replica that writes a snapshot, or that adds a consumer

A replica first writes all chunks, and then lists the snapshot with one write. So a crash leaves at most unused chunks,
which the next writer deletes. That write and all deletions are fenced, so a replica that has lost the lock cannot harm
the listed snapshots.

The previous snapshot and the log after it are kept. So a replica that is a little behind needs no snapshot. An older
snapshot is kept while a consumer needs it (`_consumers`).

A snapshot is due when the log has grown by `snapshot_bytes`, or by the size of the newest snapshot if that is larger.
So snapshots cost about as much as the log itself.
"""

import math
import zlib
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Final, NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Delete, Set
from coord_client._runtime.logs import log
from coord_client._runtime.retry import retry_forever
from coord_client.recipes._common import fenced
from coord_client.recipes._common.recovery import read_current
from coord_client.recipes.lock import Lock
from coord_client.recipes.log._layout import Layout
from coord_client.recipes.log._log import Log
from coord_client.recipes.log._reader import log_deleted
from coord_client.recipes.replicated._batches import decode_batch
from coord_client.recipes.replicated._consumers import Cursor, read_cursors
from coord_client.recipes.replicated._machine import Snapshot
from coord_protocol.errors import LockLost, LogTruncated, MarshallingError, NoNode, QuotaExceeded
from coord_protocol.paths import join

ENTRY_OVERHEAD_BYTES: Final = 1024
"""Bytes that each entry counts as in addition to its data, because a new replica needs a read for each entry."""

CHUNK_BYTES = 512 * 1024
"""Size of a chunk before its compression. A server with a low limit for requests gets smaller chunks."""

DELETED_CHUNKS: Final = 100
"""Chunks that one transaction deletes."""


class _Head(NamedTuple):
    """Description of a snapshot. The default values stand for the initial state, which needs no chunks."""

    position: int = 0
    name: str = "-"
    size: int = 0
    sha256: str = "-"


class Snapshots:
    """The snapshots of one state machine, and one replica's count towards the next snapshot."""

    def __init__(self, client: BaseClient, path: str, snapshot_bytes: int = 0) -> None:
        self._client = client
        self._root = path
        self._path = join(path, "snapshots")
        self._log = Log(client, join(path, "log"))
        self._snapshot_bytes = snapshot_bytes
        self._known = _Head()
        """The newest snapshot that this replica has heard of."""
        self._log_bytes = 0
        """Bytes of the entries that this replica has applied since it last loaded or tried to save a snapshot."""

    @property
    def position(self) -> int:
        """Position of the newest snapshot that this replica has heard of."""
        return self._known.position

    def is_due(self, next_entry_bytes: int | None = None) -> bool:
        """Return whether a snapshot is due now, or after one more entry."""
        more = 0 if next_entry_bytes is None else ENTRY_OVERHEAD_BYTES + next_entry_bytes
        return self._log_bytes + more >= max(self._snapshot_bytes, self._known.size)

    def count(self, entry_bytes: int) -> None:
        """Count an applied entry."""
        self._log_bytes += ENTRY_OVERHEAD_BYTES + entry_bytes

    def postpone(self) -> None:
        """Begin a new count if a snapshot is due."""
        if self.is_due():
            self._log_bytes = 0

    async def refresh(self) -> None:
        """Begin a new count if another replica has saved a snapshot."""
        if (newest := (await self._read_heads())[-1]) != self._known:
            self._known, self._log_bytes = newest, 0

    async def load(self, before: float = math.inf) -> Snapshot | None:
        """Return the newest snapshot before a position; None stands for the initial state.

        The call continues through lost connections. It passes over a damaged snapshot, because the log reaches back to
        the oldest snapshot. Raises `MarshallingError` if all snapshots are damaged.
        """
        failed: list[_Head] = []
        while True:
            heads = [head for head in await retry_forever(self._read_heads) if head.position < before] or [_Head()]
            head = next((head for head in reversed(heads) if head not in failed), None)
            if head is None:
                raise MarshallingError(self._path, "each snapshot is damaged; restore a backup")
            if head != heads[-1]:
                log.warning("%s/%s is damaged; call `snapshot()` to replace it", self._path, failed[-1].name)
            if not head.position:
                return None
            download = partial(read_current, self._client, self._path, partial(self._download, head))
            if (data := await retry_forever(download)) is not None:
                self._known, self._log_bytes = head, 0
                return Snapshot(head.position, data)
            failed.append(head)  # usually, newer snapshots have replaced this snapshot

    async def save(self, snapshot: Snapshot, batch: str, *, is_forced: bool) -> None:
        """Store the state after the batch with the id `batch`, and truncate the log. Raises `CoordError`.

        Unless `is_forced`, raise `LockTimeout` if another replica is saving a snapshot.
        """
        self._log_bytes = 0
        async with self._lock(timeout=None if is_forced else 0) as held:
            heads = await self._read_heads()
            if snapshot.position <= heads[-1].position:
                return
            entry = await self._client.get(Layout(self._log.path).entry_at(snapshot.position))
            if decode_batch(entry.data).id.hex() != batch:
                raise log_deleted(self._log.path)
            await self._client.ensure_path(self._path)
            await self._add(snapshot, heads, held.fence())

    async def add_consumer(self, znode: str, cursor: Cursor, fence: Check | None) -> None:
        """Store the first cursor of a consumer. Raises `NodeExists`, and `LogTruncated` if its command is deleted.

        Without the lock, a replica that has read the cursors could delete that command afterwards.
        """
        lock = self._lock(timeout=None)
        held = await lock.acquire()  # no `with` block: a stream continues through the expiry of its session
        try:
            if cursor.position < (first := (await self._read_heads())[0].position + 1):
                raise LogTruncated(self._log.path, cursor.position, first)
            await fenced.create(self._client, znode, cursor.encode(), fence)
        finally:
            with suppress(LockLost):
                await lock.release(held)

    def _lock(self, timeout: float | None) -> Lock:
        return Lock(self._client, join(self._root, "snapshot-lock"), timeout=timeout)

    async def plan_drop(self, position: int) -> tuple[list[int], Set]:
        """Return the positions of the snapshots that contain an entry, and the write that takes them off the list."""
        heads = await self._read_heads()
        dropped = [head.position for head in heads if head.position >= position]
        return dropped, self._listing([head for head in heads if head.position < position])

    async def _add(self, snapshot: Snapshot, heads: list[_Head], fence: Check) -> None:
        while len(heads) > 1 and await self._download(heads[-1]) is None:
            heads = heads[:-1]  # until the upload is complete, new processes depend on the newest intact snapshot
        cursors = await read_cursors(self._client, self._root)
        needed = min((cursor.position for cursor in cursors.values()), default=math.inf)
        oldest = max((index for index, head in enumerate(heads) if head.position < needed), default=0)
        # A slow consumer needs the oldest snapshot now, and the next snapshot later.
        kept = sorted({*heads[oldest : oldest + 2], heads[-1]})
        await self._keep_only(kept, fence)  # first, because the quota may have no other room for the chunks
        try:
            self._known = await self._upload(snapshot)
        except QuotaExceeded:
            await self._keep_only(kept, fence)
            raise
        await self._list([*kept, self._known], fence)

    async def _keep_only(self, heads: list[_Head], fence: Check) -> None:
        await self._list(heads, fence)
        await self._log.truncate(heads[0].position + 1, fence=fence)
        for name in await self._client.get_children(self._path):
            if any(name == head.name for head in heads):
                continue
            parent = f"{self._path}/{name}"
            paths = [*(f"{parent}/{chunk}" for chunk in await self._client.get_children(parent, in_pages=True)), parent]
            for start in range(0, len(paths), DELETED_CHUNKS):
                await self._client.multi([fence, *map(Delete, paths[start : start + DELETED_CHUNKS])])

    async def _list(self, heads: list[_Head], fence: Check) -> None:
        await self._client.multi([fence, self._listing(heads)])

    def _listing(self, heads: list[_Head]) -> Set:
        return Set(self._path, "\n".join(" ".join(map(str, head)) for head in heads).encode())

    async def _read_heads(self) -> list[_Head]:
        try:
            data, _ = await read_current(self._client, self._path, partial(self._client.get, self._path))
            lines = [line.split() for line in data.decode().splitlines()]
            heads = [_Head(int(position), name, int(size), hashed) for position, name, size, hashed in lines]
            return heads or [_Head()]
        except NoNode:
            return [_Head()]
        except ValueError:
            raise MarshallingError(self._path, "its data does not describe snapshots; choose another path") from None

    async def _upload(self, snapshot: Snapshot) -> _Head:
        position, data = snapshot
        name, hashed = f"{position}-{self._client.session.unique_name()}", sha256()
        await self._create(f"{self._path}/{name}", b"")
        length = min(CHUNK_BYTES, self._client.session.max_request_bytes // 2)
        for number, start in enumerate(range(0, len(data), length)):
            hashed.update(chunk := data[start : start + length])
            await self._create(f"{self._path}/{name}/{number}", zlib.compress(chunk, zlib.Z_BEST_SPEED))
        return _Head(position, name, len(data), hashed.hexdigest())

    async def _download(self, head: _Head) -> bytes | None:
        """Return the data of a snapshot; None if the snapshot is damaged or deleted."""
        chunks: list[bytes] = []
        size, hashed = 0, sha256()
        while size < head.size:
            try:
                chunk = await retry_forever(partial(self._client.get, f"{self._path}/{head.name}/{len(chunks)}"))
                chunks.append(zlib.decompressobj().decompress(chunk.data, CHUNK_BYTES))
            except (NoNode, zlib.error):
                return None
            hashed.update(chunks[-1])
            size += len(chunks[-1])
        return b"".join(chunks) if hashed.hexdigest() == head.sha256 else None

    async def _create(self, path: str, data: bytes) -> None:
        await self._client.create(path, data)
