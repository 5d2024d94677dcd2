"""Tools can read the signature of each public function and class.

Python evaluates annotations when a tool reads them. That fails for a name that is imported only for type checkers, or
that a member of the class hides. Such a module needs `from __future__ import annotations`.
"""

import inspect
from annotationlib import get_annotations
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest

from coord.docs._extensions.public_api import FIXTURES, PACKAGES, exported


def list_annotated(value: Any) -> Iterator[Any]:
    """Yield a function, or a class with its bases and their functions and properties."""
    if inspect.isfunction(value):
        yield value
    elif inspect.isclass(value):
        for base in value.__mro__:
            if base.__module__.startswith("coord"):
                yield base
                members = (
                    getattr(member, "fget", getattr(member, "__func__", member)) for member in vars(base).values()
                )
                yield from filter(inspect.isfunction, members)


@pytest.mark.parametrize("package", PACKAGES)
def test_annotations_of_public_names_can_be_read(package: str) -> None:
    annotated = [each for value in exported(package).values() for each in list_annotated(value)]

    assert annotated
    for each in annotated:
        get_annotations(each)


def test_signatures_of_fixtures_can_be_read() -> None:
    fixtures = [value for name, value in vars(import_module(FIXTURES)).items() if name.startswith("coord_")]

    assert fixtures
    for fixture in fixtures:
        inspect.signature(fixture)
