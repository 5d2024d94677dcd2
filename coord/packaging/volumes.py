"""Find the volume for the data, which each of ZooKeeper's images expects at another place.

A server that ignored the volume would write into the container, and lose its data when the container is replaced.
"""

import os
from pathlib import Path
from typing import Final

from coord.server.configuration.settings import ConfigError
from coord.server.configuration.zookeeper.translation import data_directory
from coord.server.storage.identity import IDENTITY_NAME

OFFICIAL: Final = "data"
OTHERS: Final = {"var/lib/zookeeper/data": "var/lib/zookeeper", "bitnami/zookeeper/data": "bitnami"}
"""`dataDir` of Confluent's and Bitnami's images, each with the highest directory at which operators mount a volume."""


class Volumes:
    """The volumes of a container."""

    def __init__(self, root: Path) -> None:
        """`root` is the root of the container's files."""
        self._root = root
        table = root / "proc/self/mountinfo"  # proc(5); `os.path.ismount` misses bind mounts within one file system
        lines = table.read_text(errors="replace").splitlines() if table.exists() else []
        points = {line.split()[4].replace(r"\040", " ") for line in lines} - {"/"}
        self._mounts = {root / point.lstrip("/") for point in points}
        self._used = [root / data for data, top in OTHERS.items() if self._is_used(root / data, root / top)]
        """Directories of `OTHERS` that the operator has provided."""

    def choose(self) -> Path:
        """Return the `dataDir` for a configuration that names none. Raises `ConfigError` if there are several.

        The directory of the official image comes last, because Docker always mounts a volume there.
        """
        places = [*self._used, self._root / OFFICIAL]
        with_data = [place for place in places if os.path.exists(data_directory(place) / IDENTITY_NAME)]
        candidates = with_data or self._used or places
        if len(candidates) > 1:
            raise ConfigError(
                f"{' and '.join(map(str, candidates))} could each be the data directory: name one as ZOO_DATA_DIR"
            )
        return candidates[0]

    def places(self, *, with_official: bool) -> list[Path]:
        """Return the directories in which the images keep ZooKeeper's snapshots and logs."""
        official = (OFFICIAL, "datalog") if with_official else ()
        usual = [self._root / place for place in (*official, "var/lib/zookeeper/log", "bitnami/zookeeper")]
        return [*usual, *(place.parent for place in self._used)]

    def check(self, data: Path) -> list[str]:
        """Return a warning for each volume that does not contain `data`, the server's data directory.

        Raises `ConfigError` instead if the operator has certainly mounted a volume, and `data` is on none.
        """
        data = data.absolute()
        unused = [place for place in self._used if not data.is_relative_to(place.parent)]
        if not any(map(data.is_relative_to, self._mounts)):
            if unused:
                raise ConfigError(
                    f"{data} is not on a volume, but {unused[0]} is: make that the data directory (dataDir)"
                )
            unused = list(self._mounts & {self._root / OFFICIAL})
        return [f"the volume at {place} is not used: the data is in {data}" for place in unused]

    def _is_used(self, data: Path, top: Path) -> bool:
        is_mounted = any(data.is_relative_to(mount) and mount.is_relative_to(top) for mount in self._mounts)
        return is_mounted or any(os.path.exists(data / name) for name in ("myid", "version-2", "coord", IDENTITY_NAME))
