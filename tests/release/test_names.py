"""The public names of the last release still exist."""

import pytest

from tests.release import NAMES
from tests.release.names import broken, public_names

GET = "python get(path, version=..., *, timeout=...)"


@pytest.mark.ci
def test_public_names_of_the_last_release_still_work() -> None:
    """Keep the old name. coord/docs/contributing/releasing.md says what its removal needs."""
    assert broken(NAMES.read_text().splitlines(), public_names()) == []


@pytest.mark.parametrize(
    "present",
    [
        "python get(path, version=..., *, timeout=..., watch=...)",
        "python get(path=..., version=..., timeout=...)",
    ],
)
def test_additions_are_compatible(present: str) -> None:
    assert broken([GET], [present, "python put(path)"]) == []


@pytest.mark.parametrize(
    "present",
    [
        "python read(path, version=..., *, timeout=...)",
        "python get",
        "python get(znode, version=..., *, timeout=...)",
        "python get(path, watch=..., version=..., *, timeout=...)",
        "python get(path, *, version=..., timeout=...)",
        "python get(path, version=...)",
        "python get(path, version, *, timeout=...)",
        "python get(path, version=..., *, timeout=..., watch)",
    ],
)
def test_change_that_breaks_a_call_is_incompatible(present: str) -> None:
    assert broken([GET], [present]) == [GET]


def test_attribute_that_becomes_a_method_is_incompatible() -> None:
    earlier = ["python recipes.Held", "python recipes.Held.token"]

    assert broken(earlier, ["python recipes.Held(path)", "python recipes.Held.token()"]) == earlier[1:]
