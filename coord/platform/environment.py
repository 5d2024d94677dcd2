"""The environment for the user's programs that coord starts.

In the C locale, as under cron or in a container, Python sets LC_CTYPE to a UTF-8 locale when it starts (PEP 538). A
program that inherits the variable gives other results: `grep`, for example, skips the lines that are not UTF-8.
"""

import os
import sys
from pathlib import Path
from typing import Final

_LOCALES_SET_BY_PYTHON: Final = ("C.UTF-8", "C.utf8", "UTF-8")


def read_caller_environment() -> dict[str, str]:
    """Return this process's environment, with the locale of the process that has started it.

    Without /proc, the result keeps Python's LC_CTYPE if Python's UTF-8 mode is configured, or is the default.
    """
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") not in _LOCALES_SET_BY_PYTHON:
        return environment

    try:
        original = _read_original_variable("LC_CTYPE")
    except OSError:
        if not _has_started_in_c_locale():
            return environment
        original = "C" if environment.get("LANG") else None  # LC_CTYPE=C may have overridden LANG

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


def _has_started_in_c_locale() -> bool:
    """Return whether Python's UTF-8 mode is on, and only the C locale can be the reason (PEP 540)."""
    is_default = sys.version_info >= (3, 15)
    is_configured = "PYTHONUTF8" in os.environ or "utf8" in sys._xoptions
    return bool(sys.flags.utf8_mode) and not is_default and not is_configured
