"""Tests of the client's log."""

import logging
import re
import subprocess
import sys

import pytest
import trio

import coord
from coord_client._runtime.logs import MAX_SIMILAR, log

pytestmark = pytest.mark.ci


def lines_of(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [f"{each.levelname} {each.getMessage()}" for each in caplog.records if each.name == "coord_client"]


async def test_outage_is_logged_without_a_line_for_each_attempt(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "coord_client")
    async with coord.simulated(seed=1, servers=1) as world:
        client = await world.connect()
        session = f"session {client.session_id:#x}"
        world.partition({client}, {1})
        await trio.sleep(60)
        world.heal()
        await trio.sleep(15)
        lines = lines_of(caplog)

    expected = [
        rf"INFO connected to \S+: {session}, timeout 15 s",
        rf"INFO lost connection of {session}: the server was silent.*",
        r"WARNING no connection for 2 s: last connection: the server was silent.*",
        r"WARNING cannot connect to \S+: the connection failed: no answer in time(\n.*connection refused)?",
        rf"WARNING {session} has expired.*",
        r"WARNING cannot connect to \S+: the session has expired",
        r"INFO connected to .*",
    ]
    assert re.fullmatch("\n".join(expected), "\n".join(lines)), lines
    assert not [line for line in lines_of(caplog)[len(lines) :] if "WARNING" in line]


async def test_short_outages_cause_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "coord_client")
    async with coord.simulated(seed=1, servers=1) as world:
        await world.connect()
        for _ in range(2):
            world.kill(1)
            await trio.sleep(0.3)
            world.start(1)
            await trio.sleep(5)

    lines = "\n".join(lines_of(caplog))
    assert lines.count("INFO lost connection") == 2
    assert "INFO cannot connect" in lines
    assert "WARNING" not in lines


async def test_configuration_logs_unparsable_version_without_its_data(caplog: pytest.LogCaptureFixture) -> None:
    async with coord.simulated(seed=1, servers=1) as world:
        client = await world.connect()
        async with client.config("/limit", parse=int, default=7) as config:
            await client.put("/limit", b"secret")
            await config.refresh()
            assert config.value == 7

    assert lines_of(caplog) == [
        "WARNING /limit: ignored version 0, which cannot be parsed: ValueError; `config.refused.error` has the reason"
    ]


def stderr_of(script: str, *arguments: str) -> str:
    """Run a program in its own process, because pytest configures `logging`."""
    command = [sys.executable, "-c", script, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=30, check=True).stderr


TYPO_IN_A_LEADER = """
import asyncio, sys
from coord_client import connect

async def main():
    was_called = asyncio.Event()

    async def remind(leadership):
        was_called.set()
        send_remindrs()

    async with connect(sys.argv[1]) as client, client.election("/logs/reminders").running(remind):
        await was_called.wait()
        await asyncio.sleep(0.5)

asyncio.run(main())
"""


@pytest.mark.e2e
def test_error_of_a_background_function_is_printed_without_a_configuration(coord_address: str) -> None:
    stderr = stderr_of(TYPO_IN_A_LEADER, coord_address)

    assert stderr.startswith("coord_client: /logs/reminders: the work has failed")
    assert "NameError: name 'send_remindrs' is not defined" in stderr


HANDLERS = {"stderr": {"class": "logging.StreamHandler"}}


@pytest.mark.e2e
@pytest.mark.parametrize("configuration", [{}, {"handlers": HANDLERS, "root": {"handlers": ["stderr"]}}])
def test_error_is_logged_although_a_configuration_has_disabled_all_loggers(
    coord_address: str, configuration: dict[str, object]
) -> None:
    configure = f"import coord_client, logging.config; logging.config.dictConfig({configuration | {'version': 1}})"

    assert "NameError" in stderr_of(configure + TYPO_IN_A_LEADER, coord_address)


def test_disabled_logger_passes_only_errors_and_keeps_its_level_and_filters(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    logger = logging.getLogger("coord_client")
    monkeypatch.setattr(logger, "disabled", True)
    monkeypatch.setattr(logger, "filters", [lambda record: record.msg != "filtered"])

    log.warning("warning")
    log.error("filtered")
    log.error("error")
    with caplog.at_level("CRITICAL", "coord_client"):
        log.error("below the level")

    assert [(each.name, each.msg, each.pathname) for each in caplog.records] == [("coord_client", "error", __file__)]


WRONG_ADDRESS = """
from contextlib import suppress
from coord_client.sync import connect

with suppress(TimeoutError):
    connect("127.0.0.1:1", connect_timeout=0.3)
"""


@pytest.mark.e2e
def test_wrong_address_is_printed_without_a_configuration() -> None:
    assert stderr_of(WRONG_ADDRESS).startswith("coord_client: cannot connect to 127.0.0.1:1: ")


FLOOD = """
import logging, sys
from coord_client._runtime import logs

def fail(error, times):
    for job in range(times):
        logs.log.error("job %d has failed", job, exc_info=error)

if sys.argv[1] == "configured":
    logging.basicConfig(format="%(message)s")
if sys.argv[1] == "later":
    logs.PERIOD = 0.0
fail(KeyError(), 100)
fail(OSError(), 1)
"""


@pytest.mark.parametrize(("case", "count"), [("unconfigured", MAX_SIMILAR), ("configured", 100), ("later", 100)])
def test_only_similar_messages_of_one_period_without_a_configuration_are_limited(case: str, count: int) -> None:
    stderr = stderr_of(FLOOD, case)

    assert (stderr.count("KeyError"), stderr.count("OSError")) == (count, 1)
    assert stderr.count("omitting similar messages") == (case == "unconfigured")
