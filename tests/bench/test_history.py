"""The reach of the history that its guide states, against a measurement on a real server."""

from math import ceil
from pathlib import Path

import pytest

import coord
from tests.bench.history import format_reach_table, measure_bytes_per_lock
from tests.docs.reader import ROOT

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

BYTES_PER_LOCK = 300


async def test_guide_states_the_measured_reach(tmp_path: Path) -> None:
    guide = (ROOT / "coord/docs/guides/history.md").read_text()

    async with coord.embedded(tmp_path) as server:
        measured = await measure_bytes_per_lock(server.address, tmp_path, locks=500)

    assert measured == pytest.approx(BYTES_PER_LOCK, rel=0.1)
    assert f"about {BYTES_PER_LOCK} bytes" in guide
    assert f"24 hours at 300 locks per second need {ceil(24 * 3600 * 300 * BYTES_PER_LOCK / 2**30)} GiB" in guide
    assert "\n".join(format_reach_table(BYTES_PER_LOCK)) in guide
