"""Prevent a server from starting with an empty tree where the operator expects ZooKeeper's data."""

import os
from collections.abc import Sequence
from glob import glob
from pathlib import Path

from coord.server.configuration.settings import ConfigError, Settings
from coord.server.storage.identity import IDENTITY_NAME


def _directories(places: Sequence[Path]) -> list[Path]:
    """Return each `dataDir` and `dataLogDir` of ZooKeeper among `places` and their subdirectories."""
    patterns = "version-2", "*/version-2"
    found = [(place / name).parent for place in places for each in patterns for name in glob(each, root_dir=place)]
    return list(dict.fromkeys(found))


def require_import(settings: Settings, places: Sequence[Path]) -> None:
    """Raise `ConfigError` if the server has no data, joins no cluster, and one of `places` has ZooKeeper's data."""
    if settings.join is not None or os.path.exists(settings.data / IDENTITY_NAME):
        return
    found = _directories(places)
    if not found:
        return
    source, *logs = sorted(found, key=lambda directory: not glob("version-2/snapshot.*", root_dir=directory))
    target = "NEW_DIRECTORY" if source.is_relative_to(settings.data) else settings.data
    command = f"coord migrate {source} --data {target} --id {settings.id}"
    if logs:
        command += f" --log-dir {logs[0]}"
    if settings.members:
        command += " --members " + ",".join(f"{member}={address}" for member, address in settings.members.items())
    others = ", which prints the commands for other members" if len(settings.members) > 1 else ""
    # A second migration would lack the writes that coord has acknowledged since the first, so that case comes first.
    raise ConfigError(
        f"{source} holds ZooKeeper's data, and this server would start without it. If the data is already migrated,"
        f" name that directory with --data. Otherwise stop ZooKeeper and run `{command}`{others}; see"
        " coord/docs/guides/from-zookeeper.md. To start empty, move the directories version-2 away"
    )
