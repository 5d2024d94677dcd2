"""Errors of making and using backups. A damaged file raises `coord.server.storage.errors.DamagedFile` instead.

BackupError
├── NoBackup         there is no backup, or the directory holds something else
├── OtherCluster     the backup belongs to another cluster than the servers
└── BootstrapError   no new cluster can be created from the data
"""

from typing import Final

from coord.server.storage.errors import StorageError


class BackupError(Exception):
    """Base class of this package's errors. The message says what to do."""


class NoBackup(BackupError):
    """The directory contains no backup, or contains other files."""


class OtherCluster(BackupError):
    """The servers cannot continue this backup: they are another cluster, or have lost entries that the backup has."""


class BootstrapError(BackupError):
    """No new cluster can be created from the data."""


DATA_ERRORS: Final = (BackupError, StorageError, OSError)
"""Errors of commands that read or write backups and data directories."""
