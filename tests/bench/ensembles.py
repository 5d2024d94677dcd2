"""A group of local servers of one kind, with its own directories and ports, for the duration of a `with` block.

fsync is on in all of them. Servers are stopped by process id, never by name.
"""

import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Protocol, Self

from coord.cli.bench.load import LoadError
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_protocol.address import Address
from tests.bench.machine import environment_with_bytecode
from tests.bench.places import ONE_MACHINE, Place
from tests.platform.processes import children_of, cpu_of, resident_of

SIZE = 3
START_TIMEOUT = 60.0  # seconds; a JVM on a busy machine
STOP_TIMEOUT = 15.0
PROBE_PAUSE = 0.01


@dataclass(frozen=True, slots=True)
class Layout:
    """Data directories and ports of the servers 0, 1, … of an ensemble."""

    directory: Path
    client_ports: Sequence[int]
    peer_ports: Sequence[int]
    other_ports: Sequence[int]
    relays: Mapping[int, int] = field(default_factory=dict)
    """Port of the relay that delays the connections to a port."""

    def from_afar(self, port: int) -> int:
        """The port at which other members reach a server that listens on `port`."""
        return self.relays.get(port, port)

    def of(self, number: int) -> Path:
        """The server's own directory."""
        return self.directory / str(number)

    def log(self, number: int) -> Path:
        """The file with the server's output."""
        return self.directory / f"{number}.log"

    @property
    def addresses(self) -> list[Address]:
        return [Address(LOOPBACK, port) for port in self.client_ports]


class Kind(Protocol):
    """One kind of server: how to start it and how to query it."""

    name: str
    speaks_zookeeper: bool

    def check_installed(self) -> None:
        """Raise `LoadError` with install instructions if the server is not installed."""
        ...

    def command(self, layout: Layout, number: int) -> list[str]:
        """The command that starts the server. Prepares the files that it needs in its directory."""
        ...

    def is_leading(self, address: Address) -> bool:
        """Whether the server is the leader. Raises OSError if it does not answer."""
        ...

    def write_once(self, addresses: Sequence[Address]) -> bool:
        """Try one write for at most one second. Returns whether it was acknowledged."""
        ...


class Ensemble:
    """A group of servers, not yet started. A single server is a cluster of one."""

    def __init__(
        self, kind: Kind, size: int = SIZE, start_timeout: float = START_TIMEOUT, place: Place = ONE_MACHINE
    ) -> None:
        """`start_timeout`: seconds from the start of a server to its first write."""
        self._start_timeout = start_timeout
        self.kind = kind
        self.place = place
        self._size = size
        self._cleanup = ExitStack()
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        self.kind.check_installed()
        size = self._size
        ports = free_ports(3 * size)
        self._relay = self._cleanup.enter_context(self.place.relay(ports[size:]))
        directory = Path(tempfile.mkdtemp(prefix=f"bench-{self.kind.name.split()[0].lower()}-"))
        self.layout = Layout(directory, ports[:size], ports[size:-size], ports[-size:], self._relay.ports)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for number in list(self._processes):
            self.kill(number)
        self._cleanup.close()
        shutil.rmtree(self.layout.directory, ignore_errors=True)

    @property
    def addresses(self) -> list[Address]:
        return self.layout.addresses

    def start(self) -> float:
        """Start the servers that are not running and wait for a first write. Returns the seconds that this took."""
        begin = time.monotonic()
        for number in range(self._size):
            if number not in self._processes:
                self.launch(number)
        self._await_write(self.addresses)
        return time.monotonic() - begin

    def await_all(self) -> None:
        """Wait until every server accepts writes."""
        for address in self.addresses:
            self._await_write([address])

    def restart(self, number: int) -> None:
        """Start a stopped server and wait until it accepts writes."""
        self.launch(number)
        self._await_write([self.addresses[number]])

    def launch(self, number: int) -> None:
        """Start a server without waiting for it."""
        self.layout.of(number).mkdir(exist_ok=True)
        with open(self.layout.log(number), "ab") as log:
            self._processes[number] = subprocess.Popen(
                self.place.with_slow_disk(self.kind.command(self.layout, number)),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment_with_bytecode() | {"PYTHONUNBUFFERED": "1"},
            )

    def leader(self) -> int:
        """Number of the leader. Waits until there is one."""
        deadline = time.monotonic() + START_TIMEOUT
        while time.monotonic() < deadline:
            for number in self._processes:
                try:
                    if self.kind.is_leading(self.addresses[number]):
                        return number
                except OSError:
                    continue
            time.sleep(PROBE_PAUSE)
        raise LoadError(f"{self.kind.name} has no leader after {START_TIMEOUT:.0f} s")

    def signal(self, number: int, which: signal.Signals) -> None:
        self._processes[number].send_signal(which)

    def wait(self, number: int) -> int:
        """Return the exit code of a server that was told to stop. Kills the server after STOP_TIMEOUT."""
        process = self._processes.pop(number)
        try:
            return process.wait(STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            process.kill()
            return process.wait()

    def kill(self, number: int) -> None:
        self.signal(number, signal.SIGKILL)
        self.wait(number)

    @property
    def pids(self) -> list[int]:
        """Process ids of all running servers."""
        return [process.pid for process in self._processes.values()]

    def cpu_seconds(self) -> float:
        """CPU time of all running servers since their start."""
        return sum(cpu_of(pid) for pid in self.pids)

    def delay_cpu_seconds(self) -> float:
        """CPU time of the programs that add the delays of the place."""
        disks = [child for pid in self.pids for child in children_of(pid)] if self.place.added.fsync_ms else []
        return sum(cpu_of(pid) for pid in [*self._relay.pids, *disks])

    def memory_megabytes(self) -> list[float]:
        """Resident memory of each server."""
        return [resident_of(pid) for pid in self.pids]

    def _await_write(self, addresses: Sequence[Address]) -> None:
        deadline = time.monotonic() + self._start_timeout
        while not self.kind.write_once(addresses):
            self._check_alive()
            if time.monotonic() > deadline:
                raise LoadError(
                    f"{self.kind.name} accepts no write {self._start_timeout:.0f} s after its start: {self.log_tail(0)}"
                )
            time.sleep(PROBE_PAUSE)

    def _check_alive(self) -> None:
        for number, process in self._processes.items():
            if process.poll() is not None:
                raise LoadError(
                    f"server {number + 1} of {self.kind.name} ended with exit code {process.returncode}:"
                    f" {self.log_tail(number)}"
                )

    def log_tail(self, number: int) -> str:
        lines = self.layout.log(number).read_text(errors="replace").strip().splitlines()
        return " | ".join(lines[-3:]) or "it said nothing"
