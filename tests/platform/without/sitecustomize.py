"""Hides features of Linux from a Python process, as if it ran on another Unix.

This is not macOS: the kernel still behaves like Linux, and nothing that only macOS has is added.

trio cannot run on Linux without epoll and waitid. It is imported first, and keeps them.
"""

import errno
import os
import re
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any, Final

VARIABLE: Final = "TESTS_WITHOUT_FEATURES"
"""Environment variable with the names of the hidden features, separated by spaces."""


def _delete(**patterns: str) -> None:
    """Delete from each module the names that match its pattern."""
    for module, pattern in patterns.items():
        names = vars(import_module(module))
        for name in [name for name in names if re.fullmatch(pattern, name)]:
            del names[name]
        if "__all__" in names:
            names["__all__"] = [name for name in names["__all__"] if name in names]


def _hide_epoll() -> None:
    """Give later imports a copy of `select` without epoll."""
    copy = ModuleType("select")
    vars(copy).update(vars(import_module("select")))
    sys.modules["select"] = copy
    _delete(select="epoll|EPOLL.*")


def _hide_proc() -> None:
    """Let all paths in /proc and /sys be missing. The tests themselves use `tests.platform.processes`."""

    def check(path: object) -> None:
        if isinstance(path, str | bytes | os.PathLike) and re.match(r"/(proc|sys)(/|$)", os.fsdecode(path)):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event in {"open", "os.listdir", "os.scandir"}:
            check(arguments[0])

    def stat(path: Any, **options: Any) -> os.stat_result:  # it has no audit event
        check(path)
        return real_stat(path, **options)

    sys.addaudithook(audit)
    real_stat, os.stat = os.stat, stat


def _hide_c_functions() -> None:
    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "ctypes.dlsym" and arguments[1] in {"prctl", "mallopt", "malloc_trim"}:
            raise AttributeError(f"symbol not found: {arguments[1]}")

    sys.addaudithook(audit)


def _hide_scheduling() -> None:
    _delete(os="sched_(get|set).*|sched_param|SCHED_BATCH|SCHED_IDLE")
    os.process_cpu_count = os.cpu_count  # as Python defines it without these functions


FEATURES: Final[dict[str, Callable[[], None]]] = {
    "epoll": _hide_epoll,
    "proc": _hide_proc,
    "c-functions": _hide_c_functions,
    "eventfd": partial(_delete, os="eventfd.*|EFD_.*"),
    "fdatasync": partial(_delete, os="fdatasync"),
    "fallocate": partial(_delete, os="posix_fallocate"),
    "scheduling": _hide_scheduling,
    "o-path": partial(_delete, os="O_PATH"),
    "peer-credentials": partial(_delete, socket="SO_PEERCRED"),
    "tcp-options": partial(_delete, socket="TCP_(?!NODELAY).*"),
    "send-queue": partial(_delete, termios="TIOCOUTQ"),
    "boot-time": partial(_delete, time="CLOCK_BOOTTIME"),
    "unused": partial(  # coord does not use these, and must not begin to
        _delete,
        os="pipe2|posix_fadvise|waitid|pidfd_open|memfd_create|splice|getrandom|O_(DIRECT|NOATIME)",
        socket="SOCK_(NONBLOCK|CLOEXEC)|MSG_(MORE|NOSIGNAL|CMSG_CLOEXEC)|SO_PASSCRED",
        signal="sigwaitinfo|sigtimedwait|pidfd_send_signal|SIGRT.*|SIGPWR",
    ),
}


def hide(features: Collection[str]) -> None:
    assert not any(name.startswith("coord.platform.") for name in sys.modules), "coord has looked for the features"
    with suppress(ImportError):  # some examples of the documentation run where only the client is installed
        import_module("trio")
    for feature in features:
        FEATURES[feature]()


def environment_without(features: Collection[str]) -> dict[str, str]:
    """Return the variables that hide these features from a child process and its descendants."""
    path = filter(None, [os.path.dirname(__file__), os.environ.get("PYTHONPATH")])
    return {VARIABLE: " ".join(features), "PYTHONPATH": os.pathsep.join(path)}


if __name__ == "sitecustomize":
    hide(os.environ[VARIABLE].split())
