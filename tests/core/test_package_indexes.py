"""The docstring of each package in `ROOTS` has an index, with a row for each of its modules and folders."""

import re
from importlib import import_module
from pkgutil import iter_modules, walk_packages

import pytest

ROOTS = ["coord.core", "coord_client._session"]

PACKAGES = ROOTS + [
    module.name for root in ROOTS for module in walk_packages(import_module(root).__path__, f"{root}.") if module.ispkg
]

ROW = re.compile(r"^ *(\w+)/?  +\S", re.MULTILINE)
"""A name, and its description after at least two spaces."""

WITH_OTHER_TABLES = {"coord.core.raft", "coord.core.features.chain", "coord.core.state.history"}
"""Packages whose docstring also has rows that name no module, such as a table of terms."""


@pytest.mark.parametrize("name", PACKAGES)
def test_index_names_exactly_the_modules_of_its_package(name: str) -> None:
    package = import_module(name)
    modules = {each.name for each in iter_modules(package.__path__)}

    rows = set(ROW.findall(package.__doc__ or ""))

    assert modules - rows == set()
    assert rows - modules == set() or name in WITH_OTHER_TABLES
