"""The snapshot benchmarks on small trees: they measure correctly."""

import signal
from itertools import cycle
from pathlib import Path

import pytest

from coord.cli.bench.scenario import Scenario, run_scenario
from tests.bench.ensembles import Ensemble
from tests.bench.snapshot_joins import measure_join
from tests.bench.snapshot_logs import bound, files_of, measure_log
from tests.bench.snapshot_phases import LOADS, NORMAL, SNAPSHOTS, measure_phases
from tests.bench.snapshot_restarts import restart
from tests.bench.snapshot_servers import NEVER, TurnCoord, data_of, path_of, plant, take_snapshot, turns_file
from tests.bench.trace.marks import MARK, Phase, Span
from tests.bench.turns import Turns

ZNODES = 1500  # spread over two parents


def test_turns_include_all_servers_and_only_given_spans(tmp_path: Path) -> None:
    files = [tmp_path / "a", tmp_path / "b"]
    ms = 1_000_000
    for file, times in zip(files, ([(10, 0), (15, 1), (20, 2), (23, 4)], [(11, 0), (15, 3)]), strict=True):
        marks = zip(cycle([Phase.HANDLE, Phase.RECEIVE]), times)
        file.write_bytes(b"".join(MARK.pack(phase, wall * ms, cpu * ms) for phase, (wall, cpu) in marks))

    turns = Turns.read(files, [Span(0, 11 * ms), Span(11 * ms, 20 * ms)])

    assert turns == Turns([4.0, 5.0], [1.0, 3.0])


@pytest.mark.slow
@pytest.mark.e2e
def test_server_records_its_turns() -> None:
    with Ensemble(TurnCoord(NEVER), 1) as ensemble:
        ensemble.start()
        measured = run_scenario(ensemble.addresses, Scenario("set", 4, 1), warmup=0.0, duration=0.2)
        ensemble.signal(0, signal.SIGTERM)
        ensemble.wait(0)
        turns = Turns.read([turns_file(ensemble.layout, 0)], [Span(0, 1 << 62)])

    assert len(turns.wall) >= measured.latencies.count / 4
    assert 0 < turns.wall[0] <= turns.wall[-1] < 1000
    assert sum(turns.cpu) <= sum(turns.wall)


@pytest.mark.slow
@pytest.mark.e2e
def test_phases_are_measured_with_and_without_snapshots() -> None:
    phases = measure_phases(ZNODES, members=1, rounds=1, seconds=0.3)

    assert set(phases.turns) == {(load, what) for load in LOADS for what in (NORMAL, SNAPSHOTS)}
    assert all(turns.wall for turns in phases.turns.values())
    assert all(phases.rates.ratio(load, SNAPSHOTS, NORMAL) for load in LOADS)
    assert phases.snapshot_seconds


@pytest.mark.slow
@pytest.mark.e2e
def test_server_restarts_from_snapshot() -> None:
    with Ensemble(TurnCoord(NEVER), 1) as ensemble:
        ensemble.start()
        plant(ensemble.addresses[0], ZNODES)
        take_snapshot(ensemble.addresses[0])

        assert restart(ensemble, path_of(ZNODES - 1)) < 30

        assert len(list(data_of(ensemble.layout, 0).glob("snapshots/*.snap"))) == 1


@pytest.mark.slow
@pytest.mark.e2e
def test_sizes_of_log_and_snapshots_are_measured() -> None:
    sizes = measure_log(64 * 1024, ZNODES, seconds=1.0)

    assert sizes.log
    assert sizes.snapshots
    assert sizes.taken
    assert sizes.log <= bound(sizes, 64 * 1024)
    assert sizes.writes > ZNODES


@pytest.mark.e2e
@pytest.mark.slow
def test_new_member_gets_vote_under_load() -> None:
    join = measure_join(ZNODES, seconds=0.5)

    assert 0 < join.seconds < 60
    assert join.normal > 0
    assert join.meanwhile > 0


def test_missing_directory_has_no_files(tmp_path: Path) -> None:
    assert files_of(tmp_path / "none") == {}
