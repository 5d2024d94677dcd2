"""Space that a server sets aside, so that sessions continue when another file fills the disk or its quota.

    .reserve-1 … .reserve-4   the parts of the reserve: files of zeros, which may be missing

A part *becomes* the log's next segment, by a rename. If it were deleted instead, a program that keeps filling the disk
could take its space first. Parts are deleted only for other writes that find no room: a batch that is larger than a
part, the identity, a write to a copy-on-write file system, and snapshots. A snapshot lets the server delete old
segments, but it may not fit at all, so it gets only half of the parts. The history gets none.

The reserve counts as free space, so that it does not make a server with a small disk refuse writes earlier. It counts
only up to the size of the other free space, so that a full disk is reported as full.
"""

import errno
import logging
import math
import os
import time
from contextlib import suppress
from threading import Lock
from typing import Final

from coord.platform.files import allocated_bytes, available_bytes, reserve
from coord.server.storage.quota import Quota

log = logging.getLogger("coord.server")

PART_BYTES: Final = 4 * 1024 * 1024
"""Size of a part: 8,192 small batches, such as keep-alives."""

PART_NAMES: Final = (".reserve-1", ".reserve-2", ".reserve-3", ".reserve-4")

LOG_PARTS: Final = 2
"""Number of parts that snapshots leave to the log."""

MIN_REFILL_BYTES: Final = 2 * PART_BYTES
"""Free space that a new part needs. A part that was deleted to make room must not come back at once."""

RETRY_AFTER: Final = 5.0  # seconds until the next attempt, after a part could not be created


class Reserve:
    """The reserve of one data directory, which must be locked. Methods block, and any thread may call them."""

    def __init__(self, directory: str, snapshots_name: str) -> None:
        """`snapshots_name`: the subdirectory that may use a share of the reserve."""
        self._directory = directory
        self._kept_parts = {directory: 0, os.path.join(directory, snapshots_name): LOG_PARTS}
        """Number of parts that a write must leave, by the directory of its file. Other directories get no part."""
        self._quota = Quota(directory)
        self._paths = [os.path.join(directory, name) for name in PART_NAMES]
        self._parts = [path for path in self._paths if _is_whole(path)]
        """Paths of the parts that exist."""
        self._refill_at = -math.inf
        self._lock = Lock()

    def free_bytes(self) -> int:
        """Return the space that the disk and its quota leave, including the reserve."""
        unreserved_bytes = self._unreserved_bytes()
        return unreserved_bytes + min(unreserved_bytes, len(self._parts) * PART_BYTES)

    def refill(self) -> None:
        """Add one missing part if there is room for it. One part at a time keeps the delay of the log short."""
        if len(self._parts) == len(self._paths) and self._quota.free_bytes is None:
            return

        with self._lock:
            self._quota.update()
            missing = [path for path in self._paths if path not in self._parts]
            if missing and time.monotonic() >= self._refill_at and self._unreserved_bytes() >= MIN_REFILL_BYTES:
                self._create_part(missing[0])

    def record_refusal(self, error: OSError) -> None:
        """Learn from a write that has found no room."""
        if error.errno == errno.EDQUOT:
            with self._lock:
                self._quota.record_refusal()

    def release_part(self, directory: str) -> bool:
        """Delete a part to make room for a file in `directory`. Return False if no part is left for that directory."""
        with self._lock:
            if len(self._parts) <= self._kept_parts.get(directory, len(self._paths)):
                return False
            _delete(self._parts.pop())
            return True

    def rename_part(self, path: str) -> bool:
        """Replace the file `path` with a part, which has `PART_BYTES` zeros. Return False if that is not possible."""
        with self._lock:
            while self._parts:
                part = self._parts.pop()
                with suppress(OSError):
                    if _is_unused(part):
                        os.rename(part, path)
                        log.warning("the disk of %s is full: the log continues in its reserve", self._directory)
                        return True
                _delete(part)
            return False

    def _unreserved_bytes(self) -> int:
        on_disk = available_bytes(self._directory)
        in_quota = self._quota.free_bytes
        return on_disk if in_quota is None else min(on_disk, in_quota)

    def _create_part(self, path: str) -> None:
        _delete(path)
        try:
            file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o640)
            try:
                reserve(file, PART_BYTES)
            finally:
                os.close(file)
        except OSError as error:  # the server can run without a reserve
            _delete(path)
            self._refill_at = time.monotonic() + RETRY_AFTER
            if error.errno == errno.EDQUOT:
                self._quota.record_refusal()
        else:
            self._parts.append(path)


def _is_whole(path: str) -> bool:
    """Return whether a part exists and has its space. A crash can leave it short, and a copy can be sparse."""
    try:
        return os.stat(path).st_size == PART_BYTES and allocated_bytes(path) >= PART_BYTES
    except OSError:
        return False


def _is_unused(path: str) -> bool:
    """Return whether a part may become a segment.

    A crash can undo the rename of a part, but keep the batch that was written to it. A hard link, as from `cp -l`,
    would carry the log into another directory.
    """
    with open(path, "r+b") as file:
        return os.fstat(file.fileno()).st_nlink == 1 and file.read() == bytes(PART_BYTES)


def _delete(path: str) -> None:
    with suppress(OSError):
        os.unlink(path)
