"""The bare servers, whose figures are the limits of the machine, do the work that they stand for."""

from coord.cli.bench.scenario import Scenario
from tests.bench.ensembles import SIZE, Ensemble
from tests.bench.limits import Bare, measure


def test_bare_servers_answer_all_writes_and_store_them_on_a_majority() -> None:
    with Ensemble(Bare()) as ensemble:
        ensemble.start()
        ensemble.await_all()

        measure(ensemble, Scenario("set", 6, 1), duration=0.05)

        logs = [(ensemble.layout.of(number) / "log").read_bytes() for number in range(SIZE)]
        assert sum(b"/coord-bench-" in log for log in logs) >= 2
