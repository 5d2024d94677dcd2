"""Tests of the phases of a grant."""

import pytest

from coord_client._grants.life_cycle import GrantPhase, LifeCycle


@pytest.mark.parametrize("ends", [(5, 8), (8, 5)], ids=["later", "earlier"])
def test_second_stop_can_only_shorten_the_grace_period(ends: tuple[float, float]) -> None:
    life = LifeCycle(confirmed_until=10)

    for grace_ends_at in ends:
        life.stop(grace_ends_at)

    assert (life.phase(now=4), life.grace_ends_at) == (GrantPhase.STOPPING, 5)
