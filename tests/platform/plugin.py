"""Which tests run on which system.

On other systems than Linux, the tests with the mark `needs_linux` skip themselves, and so do the tests that need
Debian's packages. Windows runs no server, so only the tests in `ON_WINDOWS` are collected there.

`pytest --without-linux` hides the features of Linux from the test process and all its descendants. This module is a
plugin, because the features must be hidden before `tests/conftest.py` imports coord.
"""

import os
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.platform.without.sitecustomize import FEATURES, VARIABLE, environment_without, hide

ON_WINDOWS: Final = ("tests/protocol", "tests/testing/sim/test_simulated.py", "tests/platform/test_without_unix.py")
"""The tests of the wire protocol, of the client in a simulated cluster, and of the commands without a server."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--without-linux", action="store_true", help="hide epoll, /proc and other features of Linux")


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    if early_config.known_args_namespace.without_linux and VARIABLE not in os.environ:  # a worker of xdist has it
        os.environ.update(environment_without(FEATURES))
        hide(FEATURES)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs_linux(what): is skipped on other systems, and with --without-linux")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if os.name != "nt":
        return None
    supported_paths = [config.rootpath / name for name in ON_WINDOWS]
    is_wanted = any(
        collection_path.is_relative_to(each) or each.is_relative_to(collection_path) for each in supported_paths
    )
    return None if is_wanted else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for test in items:
        mark = test.get_closest_marker("needs_linux")
        if mark and (sys.platform != "linux" or config.getoption("without_linux")):
            test.add_marker(pytest.mark.skip(reason=f"needs Linux: {mark.args[0]}"))
        elif sys.platform != "linux" and test.get_closest_marker("needs"):
            test.add_marker(pytest.mark.skip(reason="needs Linux: Debian's packages"))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if os.name == "nt":
        terminalreporter.write_line("Windows runs only the tests that need no server; run all tests in WSL")
