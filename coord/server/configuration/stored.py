"""Compare the settings with the data directory."""

import shlex
from contextlib import suppress
from pathlib import Path

from coord.core.raft.membership import Configuration
from coord.core.raft.types import MemberId
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.storage.errors import StorageError
from coord.server.storage.files import ReadableFiles, StoppedFiles
from coord.server.storage.identity import read_identity


def stored_member(data: Path) -> MemberId | None:
    """Return the id of the member that owns the data directory; None for a new or an unreadable directory."""
    with suppress(StorageError, OSError):  # the server reports such an error when it opens the directory
        if (identity := read_identity(StoppedFiles(str(data)))) is not None:
            return identity.member
    return None


def refuse_member_without_cluster(settings: Settings, files: ReadableFiles) -> None:
    """Raise `ConfigError` if a server that listens for other members would found a cluster of its own by default.

    Such settings usually belong to a member that has got a new disk.
    """
    if settings.peer is None or settings.members or settings.join is not None:
        return
    try:
        identity = read_identity(files)
    except StorageError, OSError:
        return  # the server reports such an error when it opens the directory
    if identity is None or not identity.cluster:
        raise ConfigError(
            f"peer = {str(settings.peer)!r}: {files.directory} belongs to no cluster, so this server would serve an"
            " empty tree beside the other members: give --members or --join, or leave out --peer for a single server"
        )


def check_stored_members(settings: Settings, stored: Configuration) -> None:
    """Raise `ConfigError` if the settings describe a single server and the directory a cluster, or the reverse.

    The settings decide what a server does after the loss of its directory. With the settings of a single server, a
    member would then serve an empty tree beside its cluster, and grant locks that other clients hold.
    """
    is_single = stored.members == (settings.id,)
    if settings.is_single and not is_single:
        listed = shlex.quote(",".join(f"{info.member}={info.address}" for info in stored.infos))
        raise ConfigError(
            f"{settings.data} belongs to a member of a cluster, but the settings describe a single server, which would"
            f" serve an empty tree after the loss of that directory: give --members {listed}, or --peer and --join"
        )
    if is_single and not settings.is_single:
        raise ConfigError(
            f"{settings.data} has the data of a single server, but the settings describe a member of a cluster: to keep"
            " the data, make a cluster of it with `coord restore DIRECTORY`; otherwise empty that directory"
        )
