"""Tests of the client's log."""

import re
import subprocess
import sys

import pytest
import trio

import coord
from coord_client.recipes import ConfigCache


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
        rf"INFO connected to \S+: {session}, timeout 10 s",
        rf"WARNING lost connection of {session}: the server was silent.*",
        r"WARNING cannot connect to \S+: the connection failed: no answer in time(\n.*connection refused)?",
        rf"WARNING {session} has expired.*",
        r"WARNING cannot connect to \S+: the session has expired",
        r"INFO connected to .*",
    ]
    assert re.fullmatch("\n".join(expected), "\n".join(lines)), lines
    assert not [line for line in lines_of(caplog)[len(lines) :] if "WARNING" in line]


async def test_config_cache_logs_unparsable_version_without_its_data(caplog: pytest.LogCaptureFixture) -> None:
    async with coord.simulated(seed=1, servers=1) as world:
        client = await world.connect()
        await client.put("/limit", b"secret")
        async with ConfigCache(client, "/limit", parse=int, default=7) as config:
            assert config.value == 7

    assert lines_of(caplog) == ["WARNING /limit: ignored version 0, which cannot be parsed: ValueError"]


def test_nothing_is_printed_unless_logging_is_configured() -> None:
    script = "from coord_client._runtime.logs import log; log.warning('lost')"

    assert subprocess.run([sys.executable, "-c", script], capture_output=True, check=True).stderr == b""
