"""Stores the snapshots of a state machine in znodes, and truncates its log.

    /bank/snapshots           data: position, name, size and hash of the current snapshot; empty without a snapshot
    /bank/snapshots/NAME/7    data: the eighth chunk of the snapshot NAME
    /bank/snapshot-lock       held by the replica that writes a snapshot

A replica first writes all chunks, and then makes the snapshot current with one write. So a crash leaves at most unused
chunks, which the next writer deletes. That write and all deletions are fenced, so a replica that has lost the lock
cannot harm the current snapshot.

The log is truncated only up to the previous snapshot. So a replica that is a little behind needs no snapshot.

A snapshot is due when the log has grown by `snapshot_bytes`, or by the size of the current snapshot if that is larger.
So snapshots cost about as much as the log itself.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Final, NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Delete, Set
from coord_client._runtime.logs import log
from coord_client._runtime.retry import retry_forever, until_answered
from coord_client.recipes._common.recovery import read_current
from coord_client.recipes.lock import Lock
from coord_client.recipes.log._log import Log
from coord_protocol.errors import CoordError, LockTimeout, MarshallingError, NodeExists, NoNode, ReplicaStopped
from coord_protocol.paths import join

ENTRY_OVERHEAD_BYTES: Final = 1024
"""Bytes that each entry counts as in addition to its data, because a new replica needs a read for each entry."""

CHUNK_BYTES = 256 * 1024
"""Size of a chunk: a quarter of the default limit for a request. A server with a low limit gets smaller chunks."""

DELETED_CHUNKS: Final = 100
"""Chunks that one transaction deletes."""


class _Head(NamedTuple):
    """Description of a snapshot. The default values stand for the initial state, which needs no chunks."""

    position: int = 0
    name: str = ""
    size: int = 0
    sha256: str = ""

    def encode(self) -> bytes:
        return " ".join(map(str, self)).encode()


class Snapshots:
    """The snapshots of one state machine, and one replica's count towards the next snapshot."""

    def __init__(self, client: BaseClient, path: str, command_log: Log, snapshot_bytes: int) -> None:
        self._client = client
        self._path = join(path, "snapshots")
        self._lock = Lock(client, join(path, "snapshot-lock"), timeout=0)
        self._log = command_log
        self._snapshot_bytes = snapshot_bytes
        self._known = _Head()
        """The newest snapshot that this replica has heard of."""
        self._log_bytes = 0
        """Bytes of the entries that this replica has applied since it last loaded or tried to save a snapshot."""

    @property
    def is_due(self) -> bool:
        return self._log_bytes >= max(self._snapshot_bytes, self._known.size)

    def count(self, entry_bytes: int) -> None:
        """Count an applied entry."""
        self._log_bytes += ENTRY_OVERHEAD_BYTES + entry_bytes

    async def load(self) -> tuple[int, bytes]:
        """Return the position and the data of the current snapshot; position 0 if there is no snapshot.

        The call continues through lost connections. Raises `MarshallingError` if the snapshot is damaged.
        """
        failed = None
        while (head := await retry_forever(self._read_head)).position:
            if head == failed:
                raise MarshallingError(f"{self._path}/{head.name}", "the snapshot is damaged; restore a backup")
            with suppress(NoNode):  # usually, a newer snapshot has replaced this snapshot
                data = await retry_forever(
                    partial(read_current, self._client, self._path, partial(self._download, head))
                )
                if sha256(data).hexdigest() == head.sha256:
                    self._known, self._log_bytes = head, 0
                    return head.position, data
            failed = head
        return 0, b""

    async def save(self, encode: Callable[[], tuple[int, bytes]]) -> None:
        """Store a snapshot and truncate the log, unless another replica does that or has done so recently.

        `encode` returns the replica's position and state. It may raise `ReplicaStopped`. Other failures are only
        logged, because the log has all commands.
        """
        self._log_bytes = 0
        try:
            await self._client.ensure_path(self._path)
            async with self._lock as held:
                previous = await self._read_head()
                if previous == self._known:
                    await self._replace(previous, *encode(), held.fence())
                else:  # another replica has saved a snapshot since this replica last looked
                    self._known = previous
        except LockTimeout:
            return
        except ReplicaStopped:
            raise
        except CoordError as error:
            log.warning(
                "%s: could not save a snapshot, so the log grows until a later snapshot succeeds: %s", self._path, error
            )

    async def _replace(self, previous: _Head, position: int, data: bytes, fence: Check) -> None:
        if position <= previous.position:  # this replica is behind the replica that has saved `previous`
            return
        await self._delete_all_except(previous, fence)
        head = _Head(position, f"{position}-{self._client.session.unique_name()}", len(data), sha256(data).hexdigest())
        await self._create(f"{self._path}/{head.name}", b"")
        length = min(CHUNK_BYTES, self._client.session.max_request_bytes // 2)
        for number, start in enumerate(range(0, len(data), length)):
            await self._create(f"{self._path}/{head.name}/{number}", data[start : start + length])
        await until_answered(partial(self._client.multi, [fence, Set(self._path, head.encode())]))
        self._known = head
        await self._log.truncate(previous.position + 1)
        await self._delete_all_except(head, fence)

    async def _read_head(self) -> _Head:
        try:
            data, _ = await read_current(self._client, self._path, partial(self._client.get, self._path))
        except NoNode:
            return _Head()
        if not data:
            return _Head()
        try:
            position, name, size, digest = data.decode().split()
            return _Head(int(position), name, int(size), digest)
        except ValueError:
            raise MarshallingError(self._path, "its data does not describe a snapshot; choose another path") from None

    async def _download(self, head: _Head) -> bytes:
        chunks: list[bytes] = []
        size = 0
        while size < head.size:
            chunk = await retry_forever(partial(self._client.get, f"{self._path}/{head.name}/{len(chunks)}"))
            chunks.append(chunk.data)
            size += len(chunk.data)
        return b"".join(chunks)

    async def _create(self, path: str, data: bytes) -> None:
        with suppress(NodeExists):  # the name is random, so an attempt whose reply was lost has created the znode
            await until_answered(partial(self._client.create, path, data))

    async def _delete_all_except(self, kept: _Head, fence: Check) -> None:
        for name in await self._client.get_children(self._path):
            if name == kept.name:
                continue
            parent = f"{self._path}/{name}"
            paths = [*(f"{parent}/{chunk}" for chunk in await self._client.list_children(parent)), parent]
            for start in range(0, len(paths), DELETED_CHUNKS):
                await self._client.multi([fence, *map(Delete, paths[start : start + DELETED_CHUNKS])])
