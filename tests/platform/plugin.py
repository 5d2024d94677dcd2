"""`pytest --without-linux` hides the features of Linux from the test process and all its descendants.

This is a plugin, because the features must be hidden before `tests/conftest.py` imports coord.
"""

import os

import pytest

from tests.platform.without.sitecustomize import FEATURES, VARIABLE, environment_without, hide


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--without-linux", action="store_true", help="hide epoll, /proc and other features of Linux")


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    if early_config.known_args_namespace.without_linux and VARIABLE not in os.environ:  # a worker of xdist has it
        os.environ.update(environment_without(FEATURES))
        hide(FEATURES)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs_linux(what): tests a feature that --without-linux hides")


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.config.getoption("without_linux") and (mark := item.get_closest_marker("needs_linux")):
        pytest.skip(f"needs {mark.args[0]}")
