"""The environment for the user's programs that coord starts.

In the C locale, as under cron or in a container, Python sets LC_CTYPE to a UTF-8 locale when it starts (PEP 538). A
program that inherits the variable gives other results: `grep`, for example, skips the lines that are not UTF-8.
"""

import os
from pathlib import Path
from typing import Final

_LOCALES_SET_BY_PYTHON: Final = ("C.UTF-8", "C.utf8", "UTF-8")


def read_caller_environment() -> dict[str, str]:
    """Return this process's environment, with the locale of the process that has started it.

    Without /proc, the result keeps Python's LC_CTYPE, because nothing else tells it from the caller's.
    """
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") not in _LOCALES_SET_BY_PYTHON:
        return environment

    try:
        original = _read_original_variable("LC_CTYPE")
    except OSError:
        return environment

    if original is None:
        del environment["LC_CTYPE"]
    else:
        environment["LC_CTYPE"] = original
    return environment


def _read_original_variable(name: str) -> str | None:
    """Return the value that a variable had when this process started; None if it was not set."""
    for entry in Path("/proc/self/environ").read_bytes().split(b"\0"):
        entry_name, _, value = os.fsdecode(entry).partition("=")
        if entry_name == name:
            return value
    return None
