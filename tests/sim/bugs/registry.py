"""Registry of bugs. A bug is a function that patches it into the real classes for one test."""

from collections.abc import Callable

import pytest

Bug = Callable[[pytest.MonkeyPatch], None]

BUGS: dict[str, Bug] = {}

HIDING: list[str] = []
"""Rare bugs. It takes dozens of seeds to find them, which is too slow for every test run."""

RECIPE_OF: dict[str, str] = {}
"""Workload of each bug that is searched with `coord sim --recipes`."""


def bug(put_in: Bug) -> Bug:
    """Register a bug. Its docstring says what it breaks."""
    assert put_in.__doc__, f"{put_in.__name__} has no description"
    BUGS[put_in.__name__] = put_in
    return put_in


def hiding_bug(put_in: Bug) -> Bug:
    HIDING.append(put_in.__name__)
    return bug(put_in)


def recipe_bug(recipe: str) -> Callable[[Bug], Bug]:
    def register(put_in: Bug) -> Bug:
        RECIPE_OF[put_in.__name__] = recipe
        return bug(put_in)

    return register
