"""Disk usage of a server's files."""

import os
from contextlib import suppress
from pathlib import Path

from coord.server.monitoring.statistics import ABSENT, Directories


def measure(log: str, snapshots: str, newest_snapshot: str) -> Directories:
    """Measure the log directory and the snapshot directory. `newest_snapshot` is the name of a file in the snapshot
    directory. Files that cannot be read count as empty."""
    finished_at = ABSENT
    with suppress(OSError):
        finished_at = int(Path(snapshots, newest_snapshot).stat().st_mtime)
    return Directories(log_bytes=_bytes_in(log), snapshot_bytes=_bytes_in(snapshots), snapshot_at=finished_at)


def _bytes_in(directory: str) -> int:
    """Return the total size of the files in a directory, without subdirectories."""
    size = 0
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with suppress(OSError):  # removed since it was listed
                size += entry.stat().st_size if entry.is_file() else 0
    return size
