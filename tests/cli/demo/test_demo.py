"""`coord demo` shows three failovers, and leaves nothing behind."""

import re
from pathlib import Path

import pytest

from tests.cli.processes import coord


@pytest.mark.e2e
async def test_demo_survives_three_leader_failures(tmp_path: Path) -> None:
    async with coord("demo", directory=tmp_path) as demo:
        status = await demo.wait()

        printed = "\n".join(demo.printed)
        assert status == 0, printed
        assert "120 jobs, 120 results, none twice: each was done exactly once." in printed
        for part in ("kill -9 w", "kill -STOP w", "was refused", "kill -9 member", "is back"):
            assert part in printed
        assert len(re.findall(r", \d+\.\d\d s after the failure$", printed, re.MULTILINE)) == 3
        assert demo.processes_left() == []
        assert list(tmp_path.iterdir()) == []


@pytest.mark.ci
@pytest.mark.e2e
async def test_interrupted_demo_leaves_nothing_behind(tmp_path: Path) -> None:
    async with coord("demo", directory=tmp_path) as demo:
        await demo.until_printed("leads the pool")
        assert len(demo.processes_left()) == 8  # three servers, four workers, and itself

        status = await demo.interrupt()

        assert status == 130
        assert demo.processes_left() == []
        assert list(tmp_path.iterdir()) == []
