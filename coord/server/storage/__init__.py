"""Durable storage of a member. See `wal.py` and `snapshot_files.py` for the files on disk, and `files.py` for the
assumptions about disks."""

from coord.server.storage.disk import Disk
from coord.server.storage.errors import (
    CorruptIdentity,
    CorruptLog,
    CorruptSnapshot,
    DamagedDirectory,
    DirectoryInUse,
    DiskFailed,
    ForeignDirectory,
    NewerFormat,
    StorageError,
)
from coord.server.storage.files import Files, RealFiles
from coord.server.storage.memory import MemoryFiles
from coord.server.storage.store import Store

__all__ = [
    "CorruptIdentity",
    "CorruptLog",
    "CorruptSnapshot",
    "DamagedDirectory",
    "DirectoryInUse",
    "Disk",
    "DiskFailed",
    "Files",
    "ForeignDirectory",
    "MemoryFiles",
    "NewerFormat",
    "RealFiles",
    "StorageError",
    "Store",
]
