"""Errors of making and using backups. A damaged file raises `coord.storage.errors.DamagedFile` instead.

BackupError
├── NoBackup       there is no backup, or the directory holds something else
├── OtherCluster   the backup belongs to another cluster than the servers
└── BootstrapError    no new cluster can be created from the data
"""

from typing import Final

from coord.storage.errors import StorageError


class BackupError(Exception):
    """Root of the tree. The message says what to do."""


class NoBackup(BackupError):
    pass


class OtherCluster(BackupError):
    pass


class BootstrapError(BackupError):
    pass


DATA_ERRORS: Final = (BackupError, StorageError, OSError)
"""Errors of commands that read or write backups and data directories."""
