"""A pytest plugin that isolates the tests from the user's home directory and settings.

Before any test is collected, the plugin replaces the environment of pytest's process. The workers of xdist and all
subprocesses inherit the new environment:

    HOME and TMPDIR    empty directories, which are deleted at the end
    `FIXED`            the same values on every machine
    `ALLOWED`          the user's values
    `FOR_DOWNLOADS`    the user's values, but only in tests that need a package manager

Give a subprocess `env=os.environ | {...}`, and never an environment built from scratch. Without HOME, programs look up
the real home in the password database.
"""

import locale
import os
import re
import signal
import site
import sys
import tempfile
import time
from collections.abc import Generator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

import pytest

from tests.requirements import DOWNLOAD_CACHE, requirements_of

FIXED: Final = {
    "LANG": "C.UTF-8",
    "TERM": "xterm",
    "TZ": "UTC0",
    "JAVA_ARGS": "-XX:-UsePerfData",  # keeps Debian's Java programs, such as ecj, from writing to /tmp
}

ALLOWED: Final = (
    "TESTS_*",  # options of the tests themselves
    "PATH",  # `tests.tiers` restricts it further
    "PYTHONHASHSEED",
    # Subprocesses must find the same libraries as pytest.
    "PYTHONHOME",
    "PYTHONPATH",
    "*_LIBRARY_PATH",
    # Windows needs these to start a process.
    "COMSPEC",
    "PATHEXT",
    "SYSTEMROOT",
)
"""Patterns of the variables that all tests inherit."""

FOR_DOWNLOADS: Final = (
    "*_PROXY",
    "NETRC",
    "NODE_EXTRA_CA_CERTS",
    "NPM_CONFIG_*",
    "PIP_*INDEX*",
    "PIP_CERT",
    "SSL_*",
    "UV_*INDEX*",
    "UV_CACHE_DIR",
    "UV_CONFIG_FILE",
    "UV_FIND_LINKS",
    "UV_HTTP_*",
    "UV_NATIVE_TLS",
    "UV_OFFLINE",
    "UV_SYSTEM_CERTS",
)
"""Patterns of the variables that tell uv, pip and npm how to reach a package index."""

SIMPLE_PATH: Final = re.compile(r"[\w/.-]{1,24}", re.ASCII)
"""A directory that needs no quoting in a shell, and leaves room for Unix sockets, whose paths end at 103 bytes."""

DOWNLOAD_SETTINGS: Final = pytest.StashKey[dict[str, str]]()


@pytest.hookimpl(tryfirst=True)  # before xdist starts its workers
def pytest_sessionstart(session: pytest.Session) -> None:
    config = session.config
    if hasattr(config, "workerinput"):  # a worker of xdist, which has inherited the isolation
        config.stash[DOWNLOAD_SETTINGS] = config.workerinput["download_settings"]
        return
    config.stash[DOWNLOAD_SETTINGS] = _read_download_settings()

    scratch = tempfile.TemporaryDirectory(dir=_choose_temporary_root(), ignore_cleanup_errors=True)
    config.add_cleanup(scratch.cleanup)
    environment = _create_environment(Path(scratch.name))

    os.environ.clear()
    os.environ.update(environment)
    _reset_process_state()


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Pass the download settings to a worker of xdist."""
    node.workerinput["download_settings"] = node.config.stash[DOWNLOAD_SETTINGS]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Give the download settings to a test that needs a package manager, and to its fixtures."""
    with pytest.MonkeyPatch.context() as patch:
        if any(requirement.downloads for requirement in requirements_of(item).values()):
            for name, value in item.config.stash[DOWNLOAD_SETTINGS].items():
                patch.setenv(name, value)
        return (yield)


def _choose_temporary_root() -> Path:
    """Return the user's temporary directory, or /tmp if that directory's path is too long or unusual."""
    preferred = Path(tempfile.gettempdir()).resolve()
    if os.name == "nt" or SIMPLE_PATH.fullmatch(str(preferred)) or not os.access("/tmp", os.W_OK):
        return preferred
    return Path("/tmp").resolve()


def _create_environment(scratch: Path) -> dict[str, str]:
    """Create a home directory in `scratch`, and return the variables for all tests."""
    scratch.chmod(0o711)  # tests that run as root start PostgreSQL as another user
    home = scratch / "home"
    home.mkdir(mode=0o700)

    directories = {
        "HOME": str(home),
        "USERPROFILE": str(home),  # the name on Windows
        "TMPDIR": str(scratch),
        "TMUX_TMPDIR": str(scratch),
        "PYTEST_DEBUG_TEMPROOT": str(scratch.parent),  # the `tmp_path` of a failed test outlives `scratch`
        # By default, these two are in the real home.
        "PYTHONUSERBASE": site.getuserbase(),
        "TESTS_DOWNLOAD_CACHE": str(DOWNLOAD_CACHE),
    }
    return _select_variables(ALLOWED) | FIXED | directories


def _read_download_settings() -> dict[str, str]:
    """Return the variables that lead uv, pip and npm to the user's proxy, package index and configuration files."""
    defaults = {
        "NETRC": os.path.expanduser("~/.netrc"),
        "NPM_CONFIG_USERCONFIG": os.path.expanduser("~/.npmrc"),
        "UV_CACHE_DIR": str(DOWNLOAD_CACHE / "uv"),
        "XDG_CONFIG_DIRS": os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"),
    }
    settings = defaults | _select_variables(FOR_DOWNLOADS)

    direct_hosts = "localhost,127.0.0.1,127.0.0.0/8,::1"  # the servers that tests start
    if user_hosts := settings.get("no_proxy") or settings.get("NO_PROXY"):
        direct_hosts += f",{user_hosts}"
    return settings | {"no_proxy": direct_hosts, "NO_PROXY": direct_hosts}


def _select_variables(patterns: Sequence[str]) -> dict[str, str]:
    """Return the environment variables whose names match a pattern, in upper or lower case."""
    selected = {}
    for name, value in os.environ.items():
        if any(fnmatchcase(name.upper(), pattern) for pattern in patterns):
            selected[name] = value
    return selected


def _reset_process_state() -> None:
    """Reset what Python has cached from the old environment, and the other settings that a process inherits."""
    tempfile.tempdir = None
    sys.dont_write_bytecode = False  # otherwise each of a thousand subprocesses compiles all modules
    if sys.platform == "win32":
        return

    time.tzset()
    with suppress(locale.Error):  # older systems lack C.UTF-8
        locale.setlocale(locale.LC_CTYPE, "")
    os.umask(0o022)

    # `pytest &` and `nohup pytest` start with ignored signals. A subprocess inherits SIG_IGN, but not a handler.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in signal.SIGHUP, signal.SIGQUIT:
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
