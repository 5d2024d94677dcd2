"""The benchmark of a fleet with TLS."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.bench.fleet.__main__ import main
from tests.bench.recorded.report import read


@pytest.mark.slow
def test_small_fleet_reconnects_and_keeps_its_locks(tmp_path: Path) -> None:
    data = tmp_path / "fleet.json"

    CliRunner().invoke(main, ["--clients=60", f"--data={data}", "kill"], catch_exceptions=False)

    lost, seconds, handshakes, _ = (row.medians["kill"] for row in read(data).rows)
    assert lost == 0
    assert 0 < seconds < 10
    assert handshakes > 0
