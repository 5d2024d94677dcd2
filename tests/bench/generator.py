"""`python -m tests.bench.generator`: compare the CPU time of the load generator with that of a bare loop.

The generator shares the cores with the servers, so its own cost limits every ratio. The bare loop is the minimum in
Python: one recv and one send per operation, without checks or latencies.
"""

import random
import statistics
import time
from collections.abc import Sequence

import click

from coord.cli.bench.load import ANONYMOUS, SECOND_NS, Load, pack_xid
from coord.cli.bench.scenario import temporary_znodes
from coord.cli.bench.workloads import build, key_path
from coord_protocol.address import Address
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord

ROOT = "/generator"
VALUE = bytes(100)
SESSIONS = 64
WARMUP = 0.05  # seconds


class BareLoad(Load):
    """Repeats one request whenever a socket is readable."""

    def _turn_until(self, deadline: int) -> None:
        sockets = {file: session.connection for file, session in self._by_file.items() if session.connection}
        request = pack_xid(0).join(next(self._sessions[0].requests))
        buffer, operations = self._buffer, 0
        while (now := time.perf_counter_ns()) < deadline:
            events = self._poller.poll((deadline - now) / SECOND_NS)
            operations += len(events)
            for file, _ in events:
                connection = sockets[file]
                connection.recv_into(buffer)
                connection.send(request)
        self._measured.latencies.add(0, operations)


LOOPS = {"bare loop": BareLoad, "generator": Load}


def measure(loop: type[Load], addresses: Sequence[Address], mix: str, duration: float) -> tuple[float, float]:
    """Return the loop's CPU time per operation in µs, and the operations per second."""
    measured = loop(addresses, build(mix, ROOT, 1, VALUE), sessions=SESSIONS, outstanding=1).run(WARMUP, duration)
    operations = measured.latencies.count
    return measured.generator_cpu / operations * 1e6, operations / measured.seconds


@click.command()
@click.option("--rounds", type=click.IntRange(1, 100), default=15, show_default=True)
@click.option("--duration", type=click.FloatRange(0.1, 10), default=0.2, show_default=True, help="Seconds per load.")
def main(rounds: int, duration: float) -> None:
    """Load three servers with 64 sessions × 1 outstanding, and print medians of rounds in random order."""
    with Ensemble(Coord()) as ensemble:
        ensemble.start()
        ensemble.await_all()
        with temporary_znodes(ensemble.addresses, ANONYMOUS, [ROOT, key_path(ROOT, 0)], VALUE):
            for mix in ("get", "set"):
                results: dict[str, list[tuple[float, float]]] = {name: [] for name in LOOPS}
                for _ in range(rounds):
                    for name in random.sample(list(LOOPS), len(LOOPS)):
                        results[name].append(measure(LOOPS[name], ensemble.addresses, mix, duration))
                for name, values in results.items():
                    cpu, rate = map(statistics.median, zip(*values, strict=True))
                    click.echo(f"{mix}, {name}: {cpu:.2f} µs of CPU per operation, {rate:,.0f} operations/s")


if __name__ == "__main__":
    main()
