"""Tests with the mark `also_at_readers` run a second time, with all clients at reader processes, in the ci tier."""

import pytest

from tests.replica.world import World


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    mark = metafunc.definition.get_closest_marker
    if mark("also_at_readers") and not mark("only_at_main_process"):
        metafunc.parametrize("process", ["main", pytest.param("reader", marks=pytest.mark.ci)], indirect=True)


@pytest.fixture(autouse=True)
def process(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if getattr(request, "param", "") == "reader":
        monkeypatch.setattr(World, "has_readers", True)
