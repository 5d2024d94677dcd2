"""The command that measures growth: its check, its table, and its rounds at small sizes."""

import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from coord.cli.bench.scenario import Scenario, run_scenario
from coord_client._admin.four_letter_words import monitor
from tests.bench.ensembles import Ensemble
from tests.bench.growth.__main__ import RESULTS, main
from tests.bench.growth.figures import AXES, FIGURES, add, read, superlinear
from tests.bench.growth.rounds import START_TIMEOUT
from tests.bench.growth.trees import write_directories
from tests.bench.production import Monitored


def run(data: Path, *arguments: str) -> Result:
    return CliRunner().invoke(main, [f"--data={data}", *arguments], catch_exceptions=False)


@pytest.mark.parametrize("axis", AXES)
@pytest.mark.parametrize(("exponent", "exit_code"), [(1, 0), (2, 1)])
def test_command_fails_for_quadratic_growth(tmp_path: Path, axis: str, exponent: int, exit_code: int) -> None:
    data = tmp_path / "data.json"
    for size in AXES[axis]:
        cost = 1e7 * (size / AXES[axis][0]) ** exponent
        others = {"writes": 1e14 / cost, "reads": 1e14 / cost, "each": cost / size}
        add(data, axis, size, {figure.key: cost for figure in FIGURES} | others)

    result = run(data, "--rounds=0")

    assert result.exit_code == exit_code
    assert result.output.count(f"| **{exponent}.00** |") == len(FIGURES)
    assert sum(f"{figure.title}: " in result.output for figure in FIGURES) == exit_code * len(FIGURES)


def test_table_shows_the_median_of_the_newest_rounds(tmp_path: Path) -> None:
    for seconds in 90, 90, 10, 50, 20:
        add(tmp_path / "data.json", "members", 3, {"restart": seconds})

    assert "| restart, s | 20 |" in run(tmp_path / "data.json", "--rounds=0").output


def test_recorded_results_are_complete_and_at_most_linear() -> None:
    """`tests/docs/test_performance.py` compares them with the documentation."""
    results = read(RESULTS)

    assert {axis: tuple(sorted(points)) for axis, points in results.items()} == AXES
    assert list(superlinear(results)) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("axis", "size", "missing"),
    [
        ("watches", 30, {"expiry"}),
        ("clients", 300, set()),
        ("znodes", 2500, {"expiry", "reconnect"}),
        ("members", 5, {"expiry", "reconnect", "each"}),
    ],
)
def test_round_measures_all_figures(tmp_path: Path, axis: str, size: int, missing: set[str]) -> None:
    result = run(tmp_path / "data.json", "--rounds=1", "--duration=0.1", f"{axis}={size}")

    assert result.exit_code == 0, result.output
    (figures,) = read(tmp_path / "data.json")[axis][size]
    assert figures.keys() == {figure.key for figure in FIGURES} - missing


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_advised_election_timeout_covers_the_rebuild_of_a_large_tree(tmp_path: Path) -> None:
    """Needs 10 GB of memory. With `-s`, it prints the pause."""
    capacity = 2**23 * 2 // 3  # entries of a dictionary before Python rebuilds it
    (tmp_path / "coord.toml").write_text("[timing]\nelection = 5\n[limits]\nmax_state_bytes = 20_000_000_000\n")
    with Ensemble(Monitored(f"--config={tmp_path}/coord.toml"), start_timeout=START_TIMEOUT) as ensemble:
        write_directories(ensemble.layout, capacity - 10_000)
        ensemble.start()
        ensemble.await_all()
        leader = ensemble.addresses[ensemble.leader()]
        before = monitor(str(leader))

        load = run_scenario([leader], Scenario("create", 64, 1), warmup=0, duration=15)

        sys.stdout.write(f"longest pause: {load.longest_gap_ns / 1e9:.1f} s\n")
        assert 0 < capacity - int(before["zk_znode_count"]) < load.latencies.count
        assert monitor(str(leader))["zk_coord_term"] == before["zk_coord_term"]
