"""Log lines with text from clients: such text cannot forge log lines, and cannot fill the log."""

import json
import logging
import os
import subprocess
import sys
import time
from logging.handlers import QueueHandler
from pathlib import Path
from queue import SimpleQueue

import pytest

from coord.admin.four_letter_words import ask
from coord.cli.servers.serve import reporting_errors
from coord.server.logs.log_lines import (
    BULK,
    LINE_TIMEOUT,
    MAX_BULK,
    MAX_CHARACTERS,
    MAX_EQUAL,
    MAX_SIMILAR,
    MAX_WAITING_LINES,
    FoldingHandler,
    JsonLine,
    LineWriter,
    OneLine,
)
from coord.testing.local.ports import free_ports
from tests.e2e.clusters import TEST_TIMEOUT
from tests.servers import serving


def written(text: str, *details: object) -> str:
    record = logging.LogRecord("coord.server", logging.WARNING, "", 0, text, details, None)
    return OneLine("%(levelname)s %(message)s").format(record)


def test_path_of_a_client_takes_one_short_line() -> None:
    assert written("%s is full", "/a\n2026-01-01 member 1 INFO \x1b[2J\u202e") == (
        r"WARNING /a\n2026-01-01 member 1 INFO \x1b[2J\u202e is full"
    )
    assert written("%s is full", "/ä") == "WARNING /ä is full"
    assert len(written("%s", "/" + "x" * 1_000_000)) < MAX_CHARACTERS + 50


def folding(period: float) -> tuple[logging.Logger, SimpleQueue[logging.LogRecord]]:
    """Return a logger that folds, and the queue of its lines."""
    lines: SimpleQueue[logging.LogRecord] = SimpleQueue()
    log, target = logging.Logger("test"), QueueHandler(lines)
    target.setFormatter(OneLine())
    log.addHandler(FoldingHandler(target, period))
    return log, lines


def test_equal_and_similar_lines_are_folded() -> None:
    log, lines = folding(period=1000)

    for number in range(100):
        log.warning("refused %d", number)
    for term in [7] * 100 + [8]:
        log.info("pre-vote for term %d", term)
    log.handlers[0].flush()
    log.warning("refused %d", 100)
    log.handlers[0].flush()

    assert [lines.get().msg for _ in range(lines.qsize())] == [
        *(f"refused {number}" for number in range(MAX_SIMILAR)),
        *["pre-vote for term 7"] * MAX_EQUAL,
        "pre-vote for term 8",
        "refused 99 (the last of 70 folded lines)",
        "pre-vote for term 7 (the last of 97 folded lines)",
        "refused 100",
    ]


def test_bulk_lines_are_folded_later() -> None:
    log, lines = folding(period=1000)

    for number in range(MAX_BULK + 5):
        log.info("expired %d", number, extra=BULK)
    log.handlers[0].flush()

    assert lines.qsize() == MAX_BULK + 1


def test_caller_does_not_wait_for_bulk_lines() -> None:
    durations = []
    for _ in range(5):  # a single call may be slow on a busy machine
        reading, writing = os.pipe()
        log, writer = logging.Logger("test"), LineWriter(writing)
        log.addHandler(writer)
        with open(reading) as pipe, open(writing, "w"):
            begun = time.monotonic()
            log.warning("x" * 100_000, extra=BULK)  # more than the pipe takes
            durations.append(time.monotonic() - begun)
            pipe.readline()
            writer.flush()

    assert min(durations) < LINE_TIMEOUT


def test_folded_lines_are_reported_without_a_further_line() -> None:
    log, lines = folding(period=0.01)

    log.handlers[0].acquire()  # keeps the period from ending between the lines
    for _ in range(MAX_EQUAL + 2):
        log.warning("again")
    log.handlers[0].release()

    assert [lines.get(timeout=TEST_TIMEOUT).msg for _ in range(MAX_EQUAL + 1)][
        -1
    ] == "again (the last of 2 folded lines)"


def test_json_has_hostile_text_and_a_traceback_in_one_line() -> None:
    error = ValueError, ValueError("a\nb"), None
    line = JsonLine(2).format(logging.LogRecord("coord", logging.ERROR, "", 0, "%s", ('"}\n\ud800\u2028',), error))

    assert line.isprintable()
    assert json.loads(line)["exception"] == "ValueError: a\nb"


@pytest.mark.ci
@pytest.mark.e2e
def test_server_logs_only_json_and_folds_a_flood(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    options = f"--client={address}", f"--data={tmp_path}/data", "--log-format=json", f"--audit-log={tmp_path}/audit"
    with serving([sys.executable, "-m", "coord", "serve", *options], address, tmp_path) as process:
        for _ in range(MAX_EQUAL + 20):
            ask(address, "junk")
        process.terminate()
        process.wait(TEST_TIMEOUT)

    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert list(lines[0]) == ["time", "level", "member", "logger", "message"]
    assert [line.get("folded") for line in lines if "first bytes" in line["message"]] == [None] * MAX_EQUAL + [20]
    assert (tmp_path / "audit").exists()


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.parametrize(
    ("command", "variable", "member", "text"),
    [
        ("coord serve --client=127.0.0.1:0 --audit-log=. --log-format=json", "text", 1, "give a writable file"),
        ("coord serve --log-level=loud", "json", None, "log_level = 'loud'"),
    ],
)
def test_error_that_ends_the_server_is_json(
    tmp_path: Path, command: str, variable: str, member: int | None, text: str
) -> None:
    arguments = [sys.executable, "-m", *command.split()]
    variables = os.environ | {"COORD_LOG_FORMAT": variable}

    ended = subprocess.run(
        arguments, env=variables, cwd=tmp_path, capture_output=True, timeout=TEST_TIMEOUT, check=False
    )

    *_, last = map(json.loads, ended.stderr.splitlines())
    assert (ended.returncode, last["level"], last["member"]) == (1, "critical", member)
    assert text in last["message"]


def test_unexpected_error_is_logged_with_its_traceback(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(SystemExit, match="1"), reporting_errors("json"):
        raise ExceptionGroup("main loop", [KeyError("defect")])

    assert "KeyError: 'defect'" in caplog.text


def test_pipe_without_a_reading_process_blocks_no_caller() -> None:
    reading, writing = os.pipe()
    log, writer = logging.Logger("test"), LineWriter(writing)
    log.addHandler(writer)
    with open(reading) as pipe, open(writing, "w"):
        log.warning("x" * 2_000_000)
        for number in range(1, MAX_WAITING_LINES + 7):
            log.warning("%d", number)

        assert [pipe.readline() for _ in range(MAX_WAITING_LINES)][-1] == f"{MAX_WAITING_LINES - 1}\n"
        log.warning("later")
        assert pipe.readline().startswith("lost 7 lines")
        assert pipe.readline() == "later\n"


@pytest.mark.skipif(sys.platform == "win32", reason="pipes always block")
def test_full_pipe_that_another_process_has_made_non_blocking_loses_no_text() -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    log, writer = logging.Logger("test"), LineWriter(writing)
    log.addHandler(writer)
    with open(reading) as pipe, open(writing, "w"):
        log.warning("x" * 2_000_000)
        log.warning("later")

        assert pipe.read(2_000_001).count("x") == 2_000_000
        assert pipe.readline() == "later\n"
