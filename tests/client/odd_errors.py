"""Classes of errors that applications really have, and that break careless code."""

from dataclasses import dataclass


@dataclass
class Unhashable(Exception):
    code: int = 402


class Falsy(Exception):
    def __len__(self):
        return 0


class Unprintable(Exception):
    def __str__(self):
        return 402  # noqa: PLE0307


@dataclass(frozen=True)
class Frozen(Exception):
    code: int = 402


ODD_ERRORS = [Unhashable, Falsy, Unprintable]
