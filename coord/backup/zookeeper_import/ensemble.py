"""Select the server of a ZooKeeper ensemble whose data has all acknowledged writes.

The servers stop at different transactions. A write is acknowledged when a majority has logged it, so any single server
may lack it, even the leader. Each majority has a server with all acknowledged writes, and ZooKeeper's election finds
that server: it has the highest epoch, and the highest zxid within that epoch. The import applies the same rule.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from coord.backup.errors import BootstrapError
from coord.backup.zookeeper_import.files import LoadedTree, ServerFiles
from coord.core.state.znodes.tree import CONFIG_PATH
from coord_protocol.address import Address

_SERVER_LINE: Final = re.compile(r"^server\.(\d+)=\[?([^|\s]+?)\]?:\d+:(\d+)(?=[|:;\s]|$)(.*)", re.MULTILINE)
"""Id, host, election port, and the rest of a server's line in /zookeeper/config."""


class Peer(NamedTuple):
    """A server in the configuration of an ensemble."""

    id: int
    election: Address
    """Address at which the server listens as long as it runs, even without a quorum."""
    has_vote: bool


@dataclass(frozen=True, slots=True)
class EnsembleServer:
    """The files of one server, and the tree that they contain."""

    files: ServerFiles
    found: LoadedTree

    @property
    def configuration(self) -> str:
        """Text of /zookeeper/config; empty for a standalone server, and in ZooKeeper 3.4."""
        znode = self.found.tree.znodes.get(CONFIG_PATH)
        return "" if znode is None else (znode.data or b"").decode(errors="replace")


class Ensemble:
    """The directories of the servers of one ensemble, or of one standalone server."""

    def __init__(self, directories: Sequence[tuple[Path, Path | None]]) -> None:
        """`directories` has the dataDir of each server, and its dataLogDir or None."""
        self._directories = directories
        self.servers: list[EnsembleServer] = []
        """The result of the latest `read`."""

    def read(self) -> None:
        """Read what is new in the directories. Raises `DamagedFile`, `BootstrapError` and `OSError`; the next call then
        starts from the snapshots."""
        earlier_trees = [server.found for server in self.servers]
        self.servers = []

        server_files = [ServerFiles(data, logs) for data, logs in self._directories]
        standalone = [files for files in server_files if files.is_standalone]
        if len(server_files) > 1 and standalone:
            raise BootstrapError(
                f"{standalone[0].directory} has no file currentEpoch, so it is not from an ensemble: name only one"
                " directory for a standalone server, or copy the whole dataDir"
            )
        self.servers = [
            EnsembleServer(files, files.read(earlier_trees.pop(0) if earlier_trees else None)) for files in server_files
        ]

    @property
    def newest(self) -> EnsembleServer:
        """The server that ZooKeeper would elect."""
        return max(
            self.servers, key=lambda server: (server.files.epoch or 0, server.found.zxid, server.files.server_id or 0)
        )

    @property
    def peers(self) -> list[Peer]:
        """The servers of the ensemble; empty for a standalone server, and if no snapshot lists them."""
        if self.newest.files.is_standalone:
            return []
        for server in (self.newest, *self.servers):
            if server.configuration:
                return peers_in(server.configuration)
        return []

    def missing_majority(self) -> str:
        """Return why the directories may lack acknowledged writes, or "" if they come from a majority."""
        if self.newest.files.is_standalone:
            return ""
        present = {server.files.server_id for server in self.servers} - {None}
        voters = {peer.id for peer in self.peers if peer.has_vote}
        remedy = "name the dataDir of each server, with its file myid"
        if not voters:  # the size of the ensemble is unknown, and it is at least three
            return "" if len(present) > 1 else f"one server of an ensemble may lack acknowledged writes: {remedy}"

        # With hierarchical groups a quorum may be a minority, so only all voters together are sure to have every write.
        has_groups = re.search(r"^group\.", self.newest.configuration, re.MULTILINE)
        has_majority = 2 * len(present & voters) > len(voters)
        if present >= voters or (has_majority and not has_groups):
            return ""
        missing = ", ".join(map(str, sorted(voters - present)))
        return f"acknowledged writes may be only on ZooKeeper's other servers ({missing}): {remedy}"


def peers_in(configuration: str) -> list[Peer]:
    r"""Parse the text of /zookeeper/config. Of several addresses of a server, the first is used.

    >>> peers_in("server.1=zk1:2888:3888:participant;0.0.0.0:2181\nserver.4=[::1]:2888:3889:observer\nversion=0")
    ... # doctest: +NORMALIZE_WHITESPACE
    [Peer(id=1, election=Address(host='zk1', port=3888), has_vote=True),
     Peer(id=4, election=Address(host='::1', port=3889), has_vote=False)]
    """
    return [
        Peer(int(number), Address(host, int(port)), ":observer" not in rest)
        for number, host, port, rest in _SERVER_LINE.findall(configuration)
    ]
