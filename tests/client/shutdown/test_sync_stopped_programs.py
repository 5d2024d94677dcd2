"""A threaded program that logs exits after a signal at any moment, and does not run on."""

import logging
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from coord_client.sync import connect, stop_on_signals
from tests.waiting import WAIT_TIMEOUT, wait_until

pytestmark = pytest.mark.e2e


def build_logger(on_record: Callable[[], object]) -> logging.Logger:
    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            on_record()

    logger = logging.Logger("application")
    logger.addHandler(Handler())
    return logger


def test_interruption_does_not_wait_for_a_logging_call(coord_address: str) -> None:
    def stop_and_log() -> None:
        signal.raise_signal(signal.SIGTERM)
        consumer.exception(WAIT_TIMEOUT)  # it ends just after the loop has sent the interruption
        steps.append("logged")

    steps = list[str]()
    with ThreadPoolExecutor() as pool, connect(coord_address) as client, stop_on_signals(client):
        consumer = pool.submit(client.queue("/jobs").run, print)
        build_logger(stop_and_log).warning("a message")
        steps.append("went on")

    assert steps == []


def test_cleanups_that_are_stuck_in_a_logging_handler_are_interrupted(
    coord_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def hang() -> None:
        time.sleep(WAIT_TIMEOUT)
        steps.append("slept")

    monkeypatch.setattr("coord_client._shutdown.signals.CLEANUP_AFTER_STOP", 0.3)
    steps = list[str]()
    with connect(coord_address) as client, stop_on_signals(client), ExitStack() as cleanups:
        for _ in range(2):
            cleanups.callback(build_logger(hang).warning, "a message")
        signal.raise_signal(signal.SIGTERM)
        hang()

    assert steps == []


# The main threads avoid `queue.Queue` and futures, because even a plain Ctrl-C can leak the lock of a `Condition`.
PROGRAMS: Final = """
import logging, sys, threading
from coord_client.sync import connect, stop_on_signals

def convert(row):
    sum(range(50_000))
    logging.info("converted %s", row)

def long_lock():
    with client.lock("/lock"):
        for row in range(100_000):
            convert(row)

def short_locks():
    for row in range(100_000):
        with client.lock("/lock"):
            convert(row)

def batch():
    jobs = client.queue("/jobs")
    consumer = threading.Thread(target=jobs.run, args=[convert])
    consumer.start()
    with client.lock("/lock"):
        jobs.put_all([b""] * 20)
        for row in range(80):
            convert(row)
        consumer.join()

logging.basicConfig(level=logging.INFO)
with connect(sys.argv[1]) as client, stop_on_signals(client):
    globals()[sys.argv[2]]()
    sys.exit("the program has run on")
"""


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(15))
@pytest.mark.parametrize("name", ["long_lock", "short_locks", "batch"])
def test_program_exits_after_a_signal_at_any_moment(coord_address: str, tmp_path: Path, name: str, seed: int) -> None:
    rng = random.Random(seed)
    log = tmp_path / "log"
    command = [sys.executable, "-c", PROGRAMS, coord_address, name]

    with log.open("w") as stderr, subprocess.Popen(command, stderr=stderr) as program:
        try:
            wait_until(lambda: "converted" in log.read_text())
            time.sleep(rng.uniform(0, 0.1))
            program.send_signal(rng.choice([signal.SIGTERM, signal.SIGINT]))
            assert program.wait(WAIT_TIMEOUT) == 0, log.read_text()
        finally:
            program.kill()

    with connect(coord_address) as successor:
        successor.lock("/lock").acquire(timeout=5).release()
