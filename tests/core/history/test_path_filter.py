"""The filter of a file's paths has no false negatives, few false positives, and a bounded size."""

from hypothesis import given
from hypothesis import strategies as st

from coord.core.state.history.path_filter import MAX_KEYS, filter_of, may_have

COMPONENTS = st.lists(st.text("abä", min_size=1, max_size=3) | st.just("x" * 200), max_size=5)


@given(st.lists(COMPONENTS, min_size=1, max_size=5), st.integers(0, 2**62))
def test_each_path_and_each_ancestor_is_found(paths: list[list[str]], salt: int) -> None:
    path_filter = filter_of(["/" + "/".join(components) for components in paths], salt)

    for components in paths:
        for depth in range(len(components) + 1):
            assert may_have(path_filter, salt, "/" + "/".join(components[:depth]))


def test_files_with_the_same_paths_have_different_false_positives() -> None:
    filters = [filter_of([f"/locks/{number:03}" for number in range(50)], salt) for salt in range(50)]

    for absent in range(50, 500):
        assert sum(may_have(each, salt, f"/locks/{absent:03}") for salt, each in enumerate(filters)) < 25


def test_deep_paths_do_not_make_a_large_filter() -> None:
    paths = [f"/{number}" + "/a" * 120 for number in range(1000)]

    path_filter = filter_of(paths, 0)

    assert len(path_filter) <= MAX_KEYS
    assert may_have(path_filter, 0, "/7/a")
