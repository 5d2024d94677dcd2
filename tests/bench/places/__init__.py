"""The disks and networks of real deployments, imitated on one machine.

A *place* adds a delay to each fsync of a server, and to all bytes between the members. Clients are next to their
server, so their requests are not delayed. Two small C programs add the delays, for servers in any language:

    slow_sync.c     runs a server, and delays its calls of fsync and fdatasync
    delay_line.c    relays the connections between members, and delays their bytes

`coord.testing.local.network` can also delay links. It is not used here, because its event loop rounds each wait up to a
whole millisecond, and because a relay in Python would take CPU time from the servers.
"""

import atexit
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryFile, mkdtemp
from typing import Final, NamedTuple

from coord.cli.bench.load import LoadError
from coord.platform.sockets import send_without_delay
from coord.testing.local.ports import LOOPBACK, free_ports
from tests.bench.machine import require

MIN_SAMPLES = 10  # a single stall of the disk must not fill the whole probe
PROBE_SECONDS: Final = 0.25  # for each of the two delays
PROBE_TIMEOUT: Final = 10.0
BLOCK_BYTES: Final = 4096


class Relay(NamedTuple):
    """A running `delay_line`."""

    ports: dict[int, int]
    """Port of the relay, by the port to which it leads. Empty in a place without a delay."""
    pids: list[int]


@dataclass(frozen=True, slots=True)
class Delays:
    """Durations that no server can avoid, in milliseconds."""

    round_trip_ms: float
    """Round trip between two members."""
    fsync_ms: float

    @property
    def write_ms(self) -> float:
        """Floor of a write: it must reach a second member and its disk, and the news of that must return."""
        return self.round_trip_ms + self.fsync_ms


@dataclass(frozen=True, slots=True)
class Place:
    name: str
    added: Delays
    """Delays that this place adds to the machine's own round trip and fsync."""

    def with_slow_disk(self, command: Sequence[str]) -> list[str]:
        """Return a command that runs `command` with this place's disk, under the same process id."""
        if not self.added.fsync_ms:
            return list(command)
        return [_compiled("slow_sync"), _microseconds(self.added.fsync_ms), *command]

    @contextmanager
    def relay(self, targets: Sequence[int]) -> Iterator[Relay]:
        """Run a relay with this place's round trip to each of the ports `targets`. Raises `LoadError`."""
        if not self.added.round_trip_ms:
            yield Relay({}, [])
            return
        ports = dict(zip(targets, free_ports(len(targets)), strict=True))
        routes = [f"{port}:{target}" for target, port in ports.items()]
        command = [_compiled("delay_line"), _microseconds(self.added.round_trip_ms / 2), *routes]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout is not None
                if not process.stdout.readline():
                    raise LoadError(f"the relay cannot listen on the ports {list(ports.values())}: try again")
                yield Relay(ports, [process.pid])
            finally:
                process.kill()

    def probe(self) -> Delays:
        """Measure the fastest round trip and the fastest fsync of this place. Raises `LoadError`."""
        program = f"from {__name__} import fastest_fsync_ms; print(fastest_fsync_ms())"
        done = subprocess.run(
            self.with_slow_disk([sys.executable, "-c", program]), capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise LoadError(f"cannot delay fsync, which needs Linux 5.19 with seccomp: {done.stderr.strip()}")
        return Delays(self._fastest_round_trip_ms(), float(done.stdout))

    def _fastest_round_trip_ms(self) -> float:
        with socket.create_server((LOOPBACK, 0)) as listener:
            port = listener.getsockname()[1]
            with (
                self.relay([port]) as relay,
                socket.create_connection((LOOPBACK, relay.ports.get(port, port)), PROBE_TIMEOUT) as near,
                listener.accept()[0] as far,
            ):

                def round_trip() -> None:
                    for sender, receiver in (near, far), (far, near):
                        sender.sendall(b"x")
                        receiver.recv(1)

                send_without_delay(near)
                send_without_delay(far)
                return _fastest_ms(round_trip)


ONE_MACHINE: Final = Place("loopback", Delays(0, 0))
PLACES: Final = {
    place.name: place
    for place in (
        ONE_MACHINE,
        Place("zones", Delays(round_trip_ms=1, fsync_ms=2)),  # three zones of one region, with network disks
        Place("regions", Delays(round_trip_ms=60, fsync_ms=2)),  # three regions of one continent
    )
}


def with_adjustable_disk(file: Path, command: Sequence[str]) -> list[str]:
    """Return a command that runs `command`, and delays each of its syncs by the microseconds that `file` contains."""
    return [_compiled("slow_sync"), str(file.absolute()), *command]


def fastest_fsync_ms() -> float:
    """Return the shortest time in which this process overwrites and syncs one block in TMPDIR."""
    with TemporaryFile() as file:

        def write() -> None:
            os.pwrite(file.fileno(), bytes(BLOCK_BYTES), 0)
            os.fdatasync(file.fileno())

        return _fastest_ms(write)


def _fastest_ms(action: Callable[[], None]) -> float:
    seconds: list[float] = []
    end = time.perf_counter() + PROBE_SECONDS
    while (begin := time.perf_counter()) < end or len(seconds) < MIN_SAMPLES:
        action()
        seconds.append(time.perf_counter() - begin)
    return min(seconds) * 1000


def _microseconds(milliseconds: float) -> str:
    return f"{milliseconds * 1000:.0f}"


@cache
def _compiled(name: str) -> str:
    """Compile one of the C programs, and return its path. It is deleted when this process ends."""
    require("gcc", "A C compiler", "gcc libc6-dev")
    directory = mkdtemp(prefix="bench-places-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)  # under pytest, its parent is deleted first
    Path(directory).chmod(0o755)  # PostgreSQL runs as another user
    program = f"{directory}/{name}"
    subprocess.run(["gcc", "-O2", "-pthread", "-o", program, Path(__file__).with_name(f"{name}.c")], check=True)
    return program
