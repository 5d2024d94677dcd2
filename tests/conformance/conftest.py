"""A test with the parameter `kind` runs once for each kind of subtree."""

from typing import Final

import pytest

from tests.conformance.kinds import KINDS, Kind
from tests.conformance.stage import Stage

VARIANTS: Final = {"any", "max", "set"}
"""Kinds that run only in the slow tier, to save time: they share nearly all of their code with another kind."""


@pytest.fixture(
    params=[pytest.param(kind, marks=[pytest.mark.slow] if kind.name in VARIANTS else []) for kind in KINDS], ids=str
)
def kind(request: pytest.FixtureRequest) -> Kind:
    assert isinstance(request.param, Kind)
    return request.param


@pytest.fixture
def stage(kind: Kind) -> Stage:
    return Stage(kind)
