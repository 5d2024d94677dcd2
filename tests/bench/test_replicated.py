"""The benchmark of replicated state."""

import pytest

from tests.bench.recorded.__main__ import recorded
from tests.bench.replicated import FIGURES, NAME, PLACE, Bank, figures, measure


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("gcc")
def test_each_transfer_waits_for_a_replicated_commit() -> None:
    """Faster transfers mean that the delays are missing, or that an update returns before its commit."""
    bank, records = Bank(accounts=2, clients=3, callers=1), 1500

    results = measure([bank], records, rounds=1, duration=0.5)

    rate, slowest, load, delay = (row.medians[NAME] for row in results.rows(figures([bank], records), [NAME]))
    assert 0 < rate <= bank.clients * 1000 / PLACE.added.write_ms
    assert slowest >= PLACE.added.write_ms
    assert load > 0
    assert delay > 0


def test_each_figure_is_recorded() -> None:
    assert [row.figure for row in recorded("replicated").rows if row.medians] == list(FIGURES.values())
