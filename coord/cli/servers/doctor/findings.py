"""A finding of `coord doctor`: a verdict, an observation and a remedy."""

from dataclasses import dataclass
from enum import IntEnum


class Verdict(IntEnum):
    """Severity; a higher value is worse."""

    OK = 0
    UNKNOWN = 1
    """The check was not possible."""

    WARN = 2
    """The checked item works now, but may fail later."""

    BAD = 3
    """The checked item does not work, or can lose data."""


@dataclass(frozen=True, slots=True)
class Finding:
    """Result of one check."""

    check: str
    """Name of the check, such as "disk space"."""

    verdict: Verdict
    message: str
    """Description of what the check has observed."""

    remedy: str = ""
    """Advice for the operator; "" if there is nothing to do."""

    details: tuple[str, ...] = ()
    """Further observations, one for each line."""


def ok(check: str, message: str) -> Finding:
    return Finding(check, Verdict.OK, message)


def unknown(check: str, message: str, remedy: str = "") -> Finding:
    return Finding(check, Verdict.UNKNOWN, message, remedy)


def warn(check: str, message: str, remedy: str) -> Finding:
    return Finding(check, Verdict.WARN, message, remedy)


def bad(check: str, message: str, remedy: str) -> Finding:
    return Finding(check, Verdict.BAD, message, remedy)
