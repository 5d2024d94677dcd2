"""A finding of `coord doctor`: a verdict, an observation and a remedy."""

from dataclasses import dataclass
from enum import IntEnum


class Verdict(IntEnum):
    """Severity; a higher value is worse."""

    OK = 0
    UNKNOWN = 1
    """The check was not possible."""

    WARN = 2
    """It works now, but may fail later."""

    BAD = 3
    """It does not work, or can lose data."""


@dataclass(frozen=True, slots=True)
class Finding:
    check: str
    verdict: Verdict
    message: str
    remedy: str = ""


def ok(check: str, message: str) -> Finding:
    return Finding(check, Verdict.OK, message)


def unknown(check: str, message: str, remedy: str = "") -> Finding:
    return Finding(check, Verdict.UNKNOWN, message, remedy)


def warn(check: str, message: str, remedy: str) -> Finding:
    return Finding(check, Verdict.WARN, message, remedy)


def bad(check: str, message: str, remedy: str) -> Finding:
    return Finding(check, Verdict.BAD, message, remedy)
