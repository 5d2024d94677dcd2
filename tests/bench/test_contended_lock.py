"""The benchmark of a contended lock, on real servers."""

import pytest

from tests.bench.contended_lock import PLACE, WORK, measure
from tests.bench.ensembles import Ensemble
from tests.bench.kinds import Coord

pytestmark = [pytest.mark.slow, pytest.mark.e2e, pytest.mark.needs("gcc")]


def test_only_completed_critical_sections_are_counted() -> None:
    with Ensemble(Coord(), place=PLACE) as ensemble:
        ensemble.start()

        assert 0 < measure(ensemble, timeout=None, duration=1) <= 1 / WORK
        assert measure(ensemble, timeout=0, duration=1) <= 1 / WORK
