"""The command `python -m tests.bench.fleet`."""

import multiprocessing
import signal
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from math import ceil
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

from coord.server.configuration.settings import TlsSettings
from coord.server.security.certificates import create_context
from coord_client._session.options import DEFAULT_SESSION_TIMEOUT
from tests.bench.compare import machine, publish, tell
from tests.bench.ensembles import SIZE, Ensemble
from tests.bench.fleet import handshakes
from tests.bench.fleet.holders import Observations, run_holders
from tests.bench.fleet.partitions import PartitionableEnsemble
from tests.bench.production import WithOptions
from tests.bench.recorded.report import Figure, Report, Row
from tests.certificates import Authority, tls_options
from tests.waiting import wait_until

PROCESSES: Final = 2
START_PAUSE: Final = 0.015  # seconds between the starts of two clients, so that the start overloads no server
SETTLE_TIME: Final = 3.0  # seconds for the first probes of the new clients
RESTART_PAUSE: Final = 5.0  # seconds from a server's first write to the stop of the next server
OUTAGE: Final = 4.0  # seconds
CUT: Final = 3.2  # seconds; longer than the 2 s after which the servers report an outage
MIN_OBSERVED_TIME: Final = 18.0  # seconds after an event, in which each displaced client looks for a nearer server

FIGURES: Final = (
    Figure("clients without their lock"),
    Figure("time until 99 % of the clients are connected", "s"),
    Figure("handshakes"),
    Figure("longest lag of the clients' event loops", "ms"),
)


def kill_leader(ensemble: Ensemble) -> None:
    ensemble.kill(ensemble.leader())


def restart_in_turn(ensemble: Ensemble) -> None:
    for number in range(SIZE):
        if number > 0:
            time.sleep(RESTART_PAUSE)
        ensemble.signal(number, signal.SIGTERM)
        ensemble.wait(number)
        ensemble.restart(number)


def lose_quorum(ensemble: Ensemble) -> None:
    """Freeze the leader and a follower. A restart would add a time that depends on the machine."""
    leader = ensemble.leader()
    victims = [leader, (leader + 1) % SIZE]
    for number in victims:
        ensemble.signal(number, signal.SIGSTOP)
    time.sleep(OUTAGE)
    for number in victims:
        ensemble.signal(number, signal.SIGCONT)


def cut_all_links(ensemble: PartitionableEnsemble) -> None:
    ensemble.isolate(*range(SIZE))
    time.sleep(CUT)
    ensemble.heal()


def isolate_leader(ensemble: PartitionableEnsemble) -> None:
    ensemble.isolate(ensemble.leader())


# The value is the event, and the session timeout in seconds. Without an event, the fleet's start is measured.
SCENARIOS: Final[dict[str, tuple[Callable[[PartitionableEnsemble], None] | None, float]]] = {
    "start": (None, DEFAULT_SESSION_TIMEOUT),
    "kill": (kill_leader, DEFAULT_SESSION_TIMEOUT),
    "rolling restart": (restart_in_turn, DEFAULT_SESSION_TIMEOUT),
    "isolation": (isolate_leader, DEFAULT_SESSION_TIMEOUT),
    "cut": (cut_all_links, DEFAULT_SESSION_TIMEOUT),
    "outage": (lose_quorum, DEFAULT_SESSION_TIMEOUT),
    "outage, 30 s sessions": (lose_quorum, 30),
}


@click.command(context_settings={"show_default": True})
@click.option("--clients", type=click.IntRange(PROCESSES, 5000), default=1200, help="Number of lock holders.")
@click.option("--handshake-ms", type=click.FloatRange(0, 100), default=5.5, help="Simulated cost of a handshake.")
@click.option("--rounds", type=click.IntRange(1, 100), default=1, help="Number of runs of each scenario.")
@click.option("--data", type=click.Path(dir_okay=False, path_type=Path), help="Also write the results to this file.")
@click.argument("scenarios", nargs=-1, type=click.Choice(list(SCENARIOS)))
def main(*, clients: int, handshake_ms: float, rounds: int, data: Path | None, scenarios: tuple[str, ...]) -> None:
    """Run the given scenarios, or all of them, each with a new cluster and a new fleet. A round takes 5 minutes."""
    rows = [Row(figure, {}, None) for figure in FIGURES]
    names = list(scenarios or SCENARIOS)
    with TemporaryDirectory() as directory:
        authority = Authority(Path(directory))
        cert_files = authority.issue("127.0.0.1")
        context = create_context(TlsSettings(cert=cert_files.cert, key=cert_files.key, ca=authority.pem))
        real_cost = handshakes.measure_real_cost(authority.client_context(cert_files), context)

        tally = Path(directory, "tally")
        kind = WithOptions(*tls_options(authority, cert_files))
        kind.program = (sys.executable, "-m", handshakes.__name__, str(handshake_ms / 1000), str(tally), "serve")
        for name in names * rounds:
            with PartitionableEnsemble(kind) as ensemble:
                values = measure(ensemble, name, clients, tally)
            tell(f"{name}: {values}")
            for row, value in zip(rows, values, strict=True):
                row.medians[name] = max(value, row.medians.get(name, 0))

    command = f"python -m tests.bench.fleet --clients {clients} --handshake-ms {handshake_ms:g} --rounds {rounds}"
    conditions = [
        f"Worst of {rounds} runs. Added to each handshake: {handshake_ms:g} ms of sleep instead of the cryptography.",
        f"The session timeout is {DEFAULT_SESSION_TIMEOUT:g} s, the default, unless the column names another.",
        f"A real handshake with mutual TLS takes {real_cost * 1000:.1f} ms of CPU time with {ssl.OPENSSL_VERSION}.",
        f"{machine()}.",
    ]
    publish(Report(command, conditions, names, rows, is_comparison=False), data)


def measure(ensemble: PartitionableEnsemble, scenario: str, clients: int, tally: Path) -> list[float]:
    """Return the `FIGURES`. A client that does not come back counts with the whole time of the observation."""
    event, session_timeout = SCENARIOS[scenario]
    tally.unlink(missing_ok=True)
    ensemble.start()
    ensemble.await_all()
    start_pause = 0.0 if event is None else START_PAUSE
    if event is None:
        tally.touch()
    with running_fleet(ensemble, clients, session_timeout, start_pause) as take_observations:
        began = time.monotonic()
        if event is not None:
            wait_until(lambda: sum(seen.held_locks for seen in take_observations()) == clients)
            time.sleep(SETTLE_TIME)
            take_observations()
            tally.touch()
            began = time.monotonic()
            event(ensemble)

        time.sleep(max(MIN_OBSERVED_TIME, session_timeout))
        observations = take_observations()
        ended = time.monotonic()

    back_at = sorted(min(moment, ended) for seen in observations for moment in seen.back_at.values())
    undisturbed = [began] * (clients - len(back_at))
    recovered_at = [*undisturbed, *back_at][ceil(0.99 * clients) - 1]
    return [
        clients - sum(seen.held_locks for seen in observations),
        round(recovered_at - began, 2),
        tally.stat().st_size,
        round(1000 * max(seen.max_lag for seen in observations)),
    ]


@contextmanager
def running_fleet(
    ensemble: Ensemble, clients: int, session_timeout: float, start_pause: float
) -> Iterator[Callable[[], list[Observations]]]:
    """Start the holders. Yield a function that takes the observations of each process."""
    servers = ",".join(map(str, ensemble.addresses))
    spawning = multiprocessing.get_context("spawn")
    pipes = []
    with ExitStack() as cleanup:
        for first in range(PROCESSES):
            pipe, other_end = spawning.Pipe()
            numbers = range(first, clients, PROCESSES)
            process = spawning.Process(
                target=run_holders, args=(servers, numbers, session_timeout, start_pause, other_end)
            )
            process.start()
            other_end.close()
            pipes.append(cleanup.enter_context(pipe))
            cleanup.callback(process.join)
            cleanup.callback(process.kill)

        def take_observations() -> list[Observations]:
            for pipe in pipes:
                pipe.send(None)
            return [pipe.recv() for pipe in pipes]

        take_observations()  # waits for the processes, and starts their clients
        yield take_observations


if __name__ == "__main__":
    main()
