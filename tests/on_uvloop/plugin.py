"""The option `--uvloop`, which applies to the test process and all its descendants."""

import os
from importlib import import_module

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--uvloop", action="store_true", help="run asyncio code on uvloop; needs the group `uvloop`")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("uvloop"):
        import_module("tests.on_uvloop.sitecustomize")
        path = filter(None, [os.path.dirname(__file__), os.environ.get("PYTHONPATH")])
        os.environ["PYTHONPATH"] = os.pathsep.join(path)
        os.environ["TESTS_ON_UVLOOP"] = "1"  # for `tests/client/backends.py`


def pytest_ignore_collect(collection_path: os.PathLike[str]) -> bool | None:
    """Keep the search for doctests from importing this package's modules, which need uvloop and install it."""
    return True if os.fspath(collection_path) == os.path.dirname(__file__) else None
