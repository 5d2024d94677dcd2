"""Detect a ZooKeeper that still runs, and so could acknowledge writes after the import has read its files.

ZooKeeper does not lock its directories, and a server opens its log only for its first write, so there are three signs,
each for servers that the other signs miss:

    an open log        any process of this kernel, even in another container, if the importing user owns the log
    a command line     any visible process, also an idle server or a server of another user
    an election port   any server of an ensemble, even on another machine, or if the files are a copy

An idle standalone server in another container shows no sign, and neither does a standalone server on another machine.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import dropwhile
from pathlib import Path
from typing import Final

from coord.backup.zookeeper_import.ensemble import Ensemble
from coord.backup.zookeeper_import.files import VERSION_DIRECTORY, ServerFiles
from coord.platform.files import has_writer
from coord.platform.process import Program, running_programs
from coord_protocol.address import Address
from coord_protocol.dns import SHORT_LOOKUP_TIMEOUT, connect_blocking, in_daemon_thread

PROBE_SECONDS: Final = 0.25
"""Timeout for connecting to an election port. It adds to the migration's pause if a host does not answer at all. A slow
DNS lookup adds to the pause too, but without its answer the import would overlook a running server."""

_MAIN_CLASSES: Final = (".QuorumPeerMain", ".ZooKeeperServerMain")


def find_running_signs(ensemble: Ensemble, own_ports: Collection[int]) -> Iterator[str]:
    """Yield a description of each sign that a server of the ensemble runs.

    `own_ports` are the peer ports of the new cluster. They are not probed, because other members may have started.
    """
    for server in ensemble.servers:
        yield from _find_local_signs(server.files)
    addresses = [peer.election for peer in ensemble.peers if peer.election.port not in own_ports]
    for address in _find_listening(addresses):
        yield f"its election port {address} accepts connections"


def _find_local_signs(files: ServerFiles) -> Iterator[str]:
    log = files.current_log()
    if log is not None and has_writer(log):
        yield f"a process has {log} open for writing"
    for program in running_programs():
        with suppress(OSError):  # the process has ended, or its files are not readable
            data = _find_data_directory(program)
            if data is not None and (data / VERSION_DIRECTORY).samefile(files.directory):
                yield f"process {program.pid} serves {files.directory}"


def _find_data_directory(program: Program) -> Path | None:
    """Return the dataDir of a ZooKeeper server, or None for another program. Raises `OSError`."""
    # The main class is followed either by the path of zoo.cfg, or by a port and the dataDir.
    match list(dropwhile(lambda argument: not argument.endswith(_MAIN_CLASSES), program.arguments)):
        case [_, configuration] if program.file(configuration).is_file():
            name = _data_directory_in(program.file(configuration).read_text(errors="replace"))
            return program.file(name) if name else None
        case [_, _port, name, *_]:
            return program.file(name)
        case _:
            return None


def _data_directory_in(configuration: str) -> str:
    r"""Return the dataDir in the text of a `zoo.cfg`, which has the format of Java's properties; "" if it is missing.

    >>> _data_directory_in("dataDir=/old\n#dataDir=/no\n dataDir : /a\\:\\\n  b \ndataDirSize=1")
    '/a:b'
    """
    lines = re.sub(r"(?m)^\s*[#!].*|\\\n[ \t]*", "", configuration)  # without comments, and with continued lines joined
    values = re.findall(r"(?m)^\s*dataDir\b[ \t]*[=:]?(.*)", lines)
    return re.sub(r"\\(.)", r"\1", values[-1].strip()) if values else ""


def _find_listening(addresses: Sequence[Address]) -> list[Address]:
    """Return the addresses that accept a connection within `PROBE_SECONDS`."""

    def accepts(address: Address) -> bool:
        with suppress(OSError, OverflowError), connect_blocking(address, PROBE_SECONDS, SHORT_LOOKUP_TIMEOUT):
            return True
        return False

    probes = {address: in_daemon_thread(partial(accepts, address)) for address in addresses}
    return sorted(address for address, probe in probes.items() if probe.result())
