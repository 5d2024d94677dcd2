"""The command that measures growth: its check, its table, and its rounds at small sizes."""

import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.admin.four_letter_words import monitor
from coord.cli.bench.scenario import Scenario, run_scenario
from tests.bench.ensembles import Ensemble
from tests.bench.growth.__main__ import main
from tests.bench.growth.figures import AXES, FIGURES, Results, read, superlinear, tables
from tests.bench.growth.rounds import START_TIMEOUT
from tests.bench.growth.trees import write_directories
from tests.bench.production import WithOptions
from tests.bench.recorded.parts import GROWTH


@pytest.mark.parametrize("axis", AXES)
@pytest.mark.parametrize("exponent", [1, 2])
def test_check_finds_quadratic_growth(axis: str, exponent: int) -> None:
    results: Results = {axis: {}}
    for size in AXES[axis]:
        cost = 1e7 * (size / AXES[axis][0]) ** exponent
        others = {"writes": 1e14 / cost, "reads": 1e14 / cost, "each": cost / size}
        results[axis][size] = [{figure.key: cost for figure in FIGURES} | others]

    (table,) = tables(results)
    found = {finding.partition(": ")[0] for finding in superlinear(results)}

    assert table.count(f"| **{exponent}.00** |") == len(FIGURES)
    assert found == {figure.title for figure in FIGURES if exponent > 1}


def test_table_shows_the_median_of_the_rounds() -> None:
    (table,) = tables({"members": {3: [{"restart": seconds} for seconds in (10, 50, 20)]}})

    assert "| restart, s | 20 |" in table


def test_recorded_results_are_complete_and_at_most_linear() -> None:
    """`tests/docs/test_performance.py` compares them with the documentation."""
    results = read(GROWTH).results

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
@pytest.mark.needs_linux("epoll")
def test_round_measures_all_figures(tmp_path: Path, axis: str, size: int, missing: set[str]) -> None:
    arguments = [f"--data={tmp_path}/data.json", "--rounds=1", "--duration=0.1", f"{axis}={size}"]

    result = CliRunner().invoke(main, arguments, catch_exceptions=False)

    assert result.exit_code == 0, result.output
    (figures,) = read(tmp_path / "data.json").results[axis][size]
    assert figures.keys() == {figure.key for figure in FIGURES} - missing


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_advised_election_timeout_covers_the_rebuild_of_a_large_tree(tmp_path: Path) -> None:
    """Needs 10 GB of memory. With `-s`, it prints the pause."""
    capacity = 2**23 * 2 // 3  # entries of a dictionary before Python rebuilds it
    (tmp_path / "coord.toml").write_text("[timing]\nelection = 5\n[limits]\nmax_state_bytes = 20_000_000_000\n")
    with Ensemble(WithOptions(f"--config={tmp_path}/coord.toml"), start_timeout=START_TIMEOUT) as ensemble:
        write_directories(ensemble.layout, capacity - 10_000)
        ensemble.start()
        ensemble.await_all()
        leader = ensemble.addresses[ensemble.leader()]
        before = monitor(str(leader))

        load = run_scenario([leader], Scenario("create", 64, 1), warmup=0, duration=15)

        sys.stdout.write(f"longest pause: {load.longest_gap_ns / 1e9:.1f} s\n")
        assert 0 < capacity - int(before["zk_znode_count"]) < load.latencies.count
        assert monitor(str(leader))["zk_coord_term"] == before["zk_coord_term"]
