"""The short logs that the core's tests apply. They reach the refusals and rare commands that the sample's log lacks.

The logs are frozen as bytes, so later changes to these tests do not affect them.
"""

import lzma
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from coord.core.raft.types import EntryBatch, MemberId
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine
from coord.core.state.znodes.watches import Watches

RECORDED_TESTS: Final = ("tests/core/state", "tests/core/features", "tests/core/frontend", "tests/core/replica")

# Longer logs are cut off, so that the file stays small and its replay takes only seconds.
MAX_BATCHES: Final = 40
MAX_LOG_BYTES: Final = 10_000

Log = list[EntryBatch]


def read_logs(path: Path) -> dict[str, list[Log]]:
    """Return the frozen logs, by the name of the test module that has produced them."""
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=dict[str, list[Log]])


def write_logs(path: Path) -> None:
    """Run the `RECORDED_TESTS`, and freeze their logs."""
    command = [sys.executable, "-m", "pytest", "--quiet", "--numprocesses=0", "-p", __name__, *RECORDED_TESTS]
    subprocess.run([*command, f"--frozen-logs={path}"], check=True)


def replay(log: Log) -> Iterator[Machine]:
    """Apply a log to a new machine, and yield that machine after each entry batch."""
    machine = Machine(Watches())
    for batch in log:
        machine.apply(batch, Origin(MemberId(0), 0), lambda zxid, outcome: None)
        yield machine


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--frozen-logs", type=Path, help="file for the recorded logs")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(_Recorder(config.getoption("frozen_logs")))


class _Recorder:
    """A plugin for pytest that keeps the longest log of each test."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.logs: defaultdict[str, list[Log]] = defaultdict(list)

    @pytest.fixture(autouse=True)
    def record_log(self, request: pytest.FixtureRequest) -> Iterator[None]:
        applied: defaultdict[int, Log] = defaultdict(list)
        steps = Machine.steps

        def record(machine: Machine, batch: EntryBatch, *arguments: Any) -> Iterator[None]:
            if _can_extend(applied[id(machine)], batch):
                applied[id(machine)].append(batch)
            return steps(machine, batch, *arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Machine, "steps", record)
            yield

        log = max(applied.values(), key=len, default=[])
        module = request.module.__name__
        if log and log not in self.logs[module]:
            self.logs[module].append(log)

    def pytest_sessionfinish(self) -> None:
        """Write the logs. Only now, without the tests' patches, does a replay show which logs stop a server."""
        for module, logs in self.logs.items():
            self.logs[module] = [log for log in logs if _can_be_applied(log)]
        self.path.write_bytes(lzma.compress(msgspec.msgpack.encode(self.logs)))


def _can_extend(log: Log, batch: EntryBatch) -> bool:
    next_index = log[-1].last + 1 if log else 1
    if batch.first != next_index or len(log) == MAX_BATCHES:
        return False
    return sum(len(each.data) for each in (*log, batch)) <= MAX_LOG_BYTES


def _can_be_applied(log: Log) -> bool:
    try:
        list(replay(log))
    except Exception:  # some tests damage their log, or activate the level of a later release
        return False
    return True
