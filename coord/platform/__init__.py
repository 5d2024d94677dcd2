"""Optional features of the operating system and of the Python build, each with a fallback.

All other packages use only what Linux and macOS have in every build of Python. A test checks their source against a
list of such names. The docstring of each fallback says what is weaker.

    clock         a clock that includes suspensions
    cores         CPU affinity and quotas
    descriptors   number and limit of open files
    environment   the caller's locale, for the programs that coord starts
    files         durable writes, reserved space, facts about file systems
    keyboard      single keys from a terminal
    poll          epoll and eventfd
    process       scheduling, memory, the parent's death, other processes
    sockets       socket options, and the users of Unix sockets
    time_zones    time zones as the variable TZ names them
    unix_tool     standard streams and signals of the command line

The code tests for each feature separately, and never looks at `sys.platform`. A Python for Linux may lack a constant
that its kernel knows, and a sandbox may refuse a call that Python has.

Windows runs only the commands that are clients, and the simulator. All modules here must load there too.
"""

import signal
from importlib import import_module
from typing import Any, Final

IS_UNIX: Final = hasattr(signal, "SIGHUP")
"""False on Windows, which has no fork, no process groups, and few signals."""


def require_unix(what: str) -> None:
    """Raise `NotImplementedError` on Windows. `what` is the subject of the message."""
    if not IS_UNIX:
        raise NotImplementedError(f"{what} does not run on Windows; run it in WSL, which `wsl --install` sets up")


def optional_module(name: str) -> Any:
    """Import a module of the standard library; None if the system or this build of Python lacks it."""
    try:
        return import_module(name)
    except ImportError:
        return None


def existing_signals(*names: str) -> tuple[signal.Signals, ...]:
    """Return those of the named signals that this system has."""
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))
