"""A test with the parameter `kind` runs once for each kind of subtree."""

import pytest

from tests.conformance.kinds import KINDS, Kind
from tests.conformance.stage import Stage
from tests.replica.conftest import process, pytest_generate_tests

__all__ = ["process", "pytest_generate_tests"]  # they implement the mark `also_at_readers`


@pytest.fixture(params=KINDS, ids=str)
def kind(request: pytest.FixtureRequest) -> Kind:
    assert isinstance(request.param, Kind)
    return request.param


@pytest.fixture
def stage(kind: Kind) -> Stage:
    return Stage(kind)
