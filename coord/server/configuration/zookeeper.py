"""Refuse to start with a configuration or with data that belongs to ZooKeeper.

coord reads neither. A server that ignored them would serve an empty tree, without the logins that the operator has
required, and as a cluster of one beside the other servers.
"""

import os
import re
import shlex
from collections.abc import Mapping
from glob import glob
from pathlib import Path
from typing import Final

from coord.platform.files import list_mounts
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.storage.identity import IDENTITY_NAME

GUIDE: Final = "coord/docs/guides/from-zookeeper.md"

_SERVER_VARIABLE: Final = re.compile(
    r"""ZOO_ | ZOOKEEPER_ | ZOOCFG= | ALLOW_ANONYMOUS_LOGIN
    | (SERVER_JVMFLAGS | JVMFLAGS | KAFKA_OPTS) = .* -D(zookeeper\. | java\.security\.auth\.login\.)""",
    re.VERBOSE | re.DOTALL,
)
"""Matches `NAME=value` for the variables of the official image, of Confluent's image and of Bitnami's image. Whole
prefixes match, because these images turn any such variable into a setting."""

_HARMLESS_VARIABLE: Final = re.compile(
    r"""\w+_(SERVICE_(HOST|PORT) | PORT_\d+_ | PORT=(tcp|udp|sctp):// | NAME=/ | ENV_)
    | ZOO_(HOME | LOG_DIR)=
    | ZOOKEEPER_(HOME | VERSION | PATH | CLASSPATH
        | HOSTS? | HOSTNAME | PORT | ADDR(ESS|ESSES)? | UR[IL]S? | ENDPOINTS? | QUORUM | ENSEMBLE | CONNECT
        | CONN\w*STR(ING)? | CHROOT | ROOT | NAMESPACE | USER(NAME)? | PASSWORD | ((SESSION|CONNECTION)_)?TIMEOUT(_MS)?
    )=""",
    re.VERBOSE,
)
"""Matches `NAME=value` for the variables that configure no server: those that Kubernetes sets for each service and
Docker for each link, those of an installation, and the usual variables of applications."""

_IMAGE_DATA: Final = Path("/data/coord-data")
"""The default data directory in coord's image, whose working directory is /data."""

_OTHER_VOLUME: Final = re.compile(
    r"/var/lib/(zookeeper|coord)(/.*)? | /bitnami(/zookeeper(/data)?)? | (/opt)?/zookeeper[^/]*/data", re.VERBOSE
)
"""Matches the mount points at which other images, such as Confluent's and Bitnami's, and coord's unit keep the data."""


def zookeeper_variables(environment: Mapping[str, str]) -> list[str]:
    """Return the names of the variables that configure a ZooKeeper server. An empty variable counts as not set."""
    lines = {name: f"{name}={text}" for name, text in sorted(environment.items()) if text}
    return [name for name, line in lines.items() if _SERVER_VARIABLE.match(line) and not _HARMLESS_VARIABLE.match(line)]


def refuse_zookeeper_variables(environment: Mapping[str, str]) -> None:
    """Raise `ConfigError` if a variable configures a ZooKeeper server. The message has no values, which may be
    secrets."""
    if names := zookeeper_variables(environment):
        raise ConfigError(
            f"{', '.join(names)}: coord does not read ZooKeeper's variables; unset them, and give coord's own settings,"
            f" such as COORD_ID and COORD_MEMBERS; {GUIDE} has a table of the settings"
        )


def refuse_zookeeper_file(file: Path) -> None:
    """Raise `ConfigError` if the name of a configuration file says that the file has ZooKeeper's format."""
    if file.suffix.lower() in (".cfg", ".properties"):
        raise ConfigError(
            f"{file}: coord does not read ZooKeeper's configuration; write its settings to a file such as coord.toml;"
            f" {GUIDE} has a table of the settings"
        )


def refuse_zookeeper_data(settings: Settings) -> None:
    """Raise `ConfigError` if the server would found a cluster with an empty tree, although ZooKeeper's files are in its
    data directory, in a subdirectory, or in the parent directory, or although the image's volume is misplaced."""
    data = Path(os.path.abspath(settings.data))
    if settings.join is not None or os.path.exists(data / IDENTITY_NAME):
        return

    nearby = [data, *(data / name for name in sorted(glob("*/", root_dir=data))), data.parent]
    if found := [directory for directory in nearby if os.path.exists(directory / "version-2")]:
        # The message begins with the case of migrated data, because migrating again would lose all writes since then.
        raise ConfigError(
            f"{found[0]} holds ZooKeeper's data, and this server would start without it. If the data is already"
            " migrated, name that directory with --data. Otherwise stop ZooKeeper and run"
            f" `{_build_migration_command(settings, found)}`; {GUIDE} has the steps, also for an ensemble."
            " To start empty, name a directory elsewhere"
        )

    if found := [directory for directory in nearby if os.path.exists(directory / "myid")]:
        raise ConfigError(
            f"{found[0] / 'myid'}: coord does not read ZooKeeper's file; delete it, and give --id and --members;"
            f" {GUIDE} has a table of the settings"
        )

    # A relative path is the default. An operator who names the directory in full has chosen it.
    volumes = [point for point, _ in list_mounts() if _OTHER_VOLUME.fullmatch(str(point))]
    if volumes and data == _IMAGE_DATA and not settings.data.is_absolute():
        raise ConfigError(
            f"a volume is mounted at {volumes[0]}, but this server would start empty in {data}: mount the volume at"
            f" {data.parent} instead; {GUIDE} has the steps for ZooKeeper's data."
            f" To start empty beside that volume, give --data {data}"
        )


def _build_migration_command(settings: Settings, directories: list[Path]) -> str:
    """Return the command that migrates ZooKeeper's `dataDir` and `dataLogDir`, which are among `directories`."""
    # `dataDir` is the directory with snapshots, which sorts first.
    source, *logs = sorted(directories, key=lambda directory: not glob("version-2/snapshot.*", root_dir=directory))
    target = "NEW_DIRECTORY" if glob("*", root_dir=settings.data) else str(settings.data)

    command = ["coord", "admin", "migrate", str(source), "--data", target, "--id", str(settings.id)]
    if logs:
        command += ["--log-dir", str(logs[0])]
    if settings.members:
        command += ["--members", ",".join(f"{member}={address}" for member, address in settings.members.items())]
    return shlex.join(command)
