"""The benchmark of uncontended locks, on real servers."""

import pytest

from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord
from tests.bench.uncontended_locks import CANDIDATES, COORD, PLACE, compare, open_application

pytestmark = [pytest.mark.slow, pytest.mark.e2e, pytest.mark.needs("gcc")]


def test_each_candidate_waits_for_two_replicated_commits() -> None:
    """The rates have no lower limit here, because they depend on the other tests that use the machine."""
    with Ensemble(Coord(), place=PLACE) as ensemble, open_application() as application:
        ensemble.start()
        results = compare(dict.fromkeys(CANDIDATES, ensemble), application, rounds=1, duration=0.3)

    for figure in "secure", "servers", "secure servers":
        assert results.values[figure][COORD][0] > 0
    for name in CANDIDATES:
        assert results.values["alone"][name][0] >= 2 * PLACE.added.write_ms
        assert results.values["rate"][name][0] > 0
