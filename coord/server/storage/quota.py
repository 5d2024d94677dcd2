"""The free space under a disk quota that `statvfs` does not show, such as a user's quota or a btrfs qgroup.

No portable call reads such a quota, so the server learns it from the first write that the quota refuses. From then on,
the free space is the size that the data directory had at that time, minus the directory's present size. A probe finds
out whether there is more, for example because the operator has raised the quota: it allocates a file, and deletes it.

A server that never reaches a quota neither measures its directory nor probes.
"""

import math
import os
import time
from contextlib import suppress
from typing import Final

from coord.platform.files import allocated_bytes, available_bytes, reserve

PROBE_NAME: Final = ".probe"

PROBE_STEP_BYTES: Final = 4 * 1024 * 1024
"""Precision of a probe."""

AMPLE_BYTES: Final = 512 * 1024 * 1024
"""Free space at which a probe ends, and the quota is forgotten: twice the space that the history leaves free."""

SCARCE_BYTES: Final = 64 * 1024 * 1024
"""Free space below which the server may refuse writes, so that it has to notice more space soon: one segment."""

UPDATE_INTERVAL: Final = 0.9
"""Seconds between two measurements of the directory; a little less than the interval of the server's checks."""

PROBE_INTERVAL: Final = 300.0
"""Seconds between two probes while space is not scarce. A probe can take all free space for a moment."""


class Quota:
    """The quota of one data directory. Methods block, and must not be called by two threads at once."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self.free_bytes: int | None = None
        """Space that the quota leaves; None if no quota is known."""
        self._capacity = 0
        """Size in bytes up to which the directory can grow, if a quota is known."""
        self._update_at = -math.inf
        self._probe_at = -math.inf

    def record_refusal(self) -> None:
        """Take the present size of the directory for its limit, because the quota has refused a write."""
        self._capacity = _measure_directory(self._directory)
        self.free_bytes = 0
        self._update_at = self._probe_at = -math.inf  # a smaller write may still fit

    def update(self) -> None:
        """Update `free_bytes`, unless that was done a moment ago."""
        now = time.monotonic()
        if self.free_bytes is None or now < self._update_at:
            return
        self._update_at = now + UPDATE_INTERVAL

        used_bytes = _measure_directory(self._directory)
        free_bytes = max(0, self._capacity - used_bytes)
        if free_bytes < SCARCE_BYTES or (free_bytes < AMPLE_BYTES and now >= self._probe_at):
            self._probe_at = now + PROBE_INTERVAL
            max_bytes = min(AMPLE_BYTES, available_bytes(self._directory) // 2)  # a probe must not fill the volume
            found_bytes = self._probe(free_bytes, max_bytes)
            if found_bytes == max_bytes:
                self.free_bytes = None
                return
            if found_bytes:
                free_bytes = found_bytes
                self._capacity = used_bytes + found_bytes
        self.free_bytes = free_bytes

    def _probe(self, known_bytes: int, max_bytes: int) -> int:
        """Return how many bytes can be allocated, up to `max_bytes`; 0 if that is hardly more than `known_bytes`."""
        path = os.path.join(self._directory, PROBE_NAME)
        found_bytes = 0
        with suppress(OSError), open(path, "wb") as file:
            os.unlink(path)  # the space is free again when the file is closed, also by a crash
            size = known_bytes
            while found_bytes < max_bytes:
                size = min(size + PROBE_STEP_BYTES, max_bytes)
                reserve(file.fileno(), size, start=found_bytes)
                found_bytes = size
        return found_bytes


def _measure_directory(directory: str) -> int:
    """Return the space in bytes that the files of a directory and of its subdirectories take."""
    total = 0
    for parent, subdirectories, names in os.walk(directory):
        # Network storage shows its snapshots of the volume as directories, such as `.snapshot` and `~snapshot`.
        subdirectories[:] = [name for name in subdirectories if name.isalpha()]
        for name in names:
            with suppress(OSError):  # another thread has removed the file
                total += allocated_bytes(os.path.join(parent, name))
    return total
