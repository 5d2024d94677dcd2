"""The filter of a file's paths has no false negatives, few false positives, and a bounded size."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.core.state.history.path_filter import MAX_KEYS, SECRET_BYTES, build_filter, may_have

COMPONENTS = st.lists(st.text("abä", min_size=1, max_size=3) | st.just("x" * 200), max_size=5)


@pytest.mark.ci
@given(st.lists(COMPONENTS, min_size=1, max_size=5), st.binary(min_size=SECRET_BYTES, max_size=SECRET_BYTES))
def test_each_path_and_each_ancestor_is_found(paths: list[list[str]], secret: bytes) -> None:
    path_filter = build_filter(["/" + "/".join(components) for components in paths], secret)

    for components in paths:
        for depth in range(len(components) + 1):
            assert may_have(path_filter, "/" + "/".join(components[:depth]))


def test_files_with_the_same_paths_have_different_false_positives() -> None:
    filters = [
        build_filter([f"/locks/{number:03}" for number in range(50)], salt.to_bytes(SECRET_BYTES)) for salt in range(50)
    ]

    for absent in range(50, 500):
        assert sum(may_have(each, f"/locks/{absent:03}") for each in filters) < 25


def test_deep_paths_do_not_make_a_large_filter() -> None:
    paths = [f"/{number}" + "/a" * 120 for number in range(1000)]

    path_filter = build_filter(paths, bytes(SECRET_BYTES))

    assert len(path_filter) <= MAX_KEYS
    assert may_have(path_filter, "/7/a")
