"""`python -m tests.bench.contended_lock`: measure how much work gets done under one contended lock, in zones.

The threads of one process share one client of a follower. Each thread asks for the lock, works or times out, and asks
again after a pause. Callers that give up should not slow down the others, so the rates should be similar.
"""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final

import click

from coord.cli.bench.load import LoadError
from coord_client import WaitTimeout
from tests.bench.callers import WARM_UP, open_ours
from tests.bench.compare import Results, machine, publish
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.places import PLACES
from tests.bench.recorded.report import Figure, Report

PLACE: Final = PLACES["zones"]
THREADS: Final = 48
TIMEOUTS: Final = (None, 0.5, 0.1, 0)
WORK: Final = 0.02  # seconds in the critical section, and the mean pause between two attempts

FIGURES: Final = {str(timeout): Figure(f"critical sections/s, timeout={timeout}") for timeout in TIMEOUTS}


@click.command(context_settings={"show_default": True})
@click.option("--rounds", type=click.IntRange(1, 20), default=3, help="Number of rounds of each measurement.")
@click.option("--duration", type=click.FloatRange(0.1, 10), default=3.0, help="Seconds per measurement.")
def main(*, rounds: int, duration: float) -> None:
    """Measure one contended lock with several timeouts.

    Needs `gcc`. Takes about a minute. The machine should have nothing else to do.
    """
    results = Results()
    try:
        with Ensemble(Coord(), place=PLACE) as ensemble:
            ensemble.start()
            for _ in range(rounds):
                for timeout in TIMEOUTS:
                    results.add(str(timeout), "coord", measure(ensemble, timeout, duration))
    except LoadError as error:
        raise click.ClickException(str(error)) from None

    command = f"python -m tests.bench.contended_lock --rounds {rounds} --duration {duration:g}"
    conditions = [f"Medians of {rounds} rounds, {THREADS} threads, {WORK * 1000:g} ms of work.", f"{machine()}."]
    publish(Report(command, conditions, ["coord"], results.rows(FIGURES, ["coord"])), None)


def measure(ensemble: Ensemble, timeout: float | None, duration: float) -> float:
    """Return the number of critical sections that are completed per second."""
    stop = threading.Event()
    completed = 0

    def contend() -> None:
        nonlocal completed
        while not stop.is_set():
            with suppress(WaitTimeout), client.lock("/bench-contended", timeout=timeout):
                stop.wait(WORK)
                completed += 1
            stop.wait(WORK * random.uniform(0.5, 1.5))

    follower = ensemble.addresses[ensemble.leader() - 1]
    with open_ours(str(follower)) as client, ThreadPoolExecutor(THREADS) as pool:
        callers = [pool.submit(contend) for _ in range(THREADS)]
        try:
            time.sleep(WARM_UP)
            completed_before = completed
            started = time.monotonic()
            time.sleep(duration)
            rate = (completed - completed_before) / (time.monotonic() - started)
        finally:
            stop.set()

    for caller in callers:
        caller.result()
    return rate


if __name__ == "__main__":
    main()
