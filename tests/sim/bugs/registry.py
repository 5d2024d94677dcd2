"""Registry of bugs. Each bug has a patch for the real classes, a scenario, and the rule that must report it."""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.sim.run import RunResult
from tests.sim.scenarios import Scenario

type Patch = Callable[[pytest.MonkeyPatch], None]


class Stop(NamedTuple):
    """An assertion or an error with which the server itself refuses to continue."""

    error: str
    """Name of the exception's class."""

    text: str
    """Part of the exception's message."""

    def __str__(self) -> str:
        return f"{self.error}: {self.text}"


class Bug(NamedTuple):
    put_in: Patch
    scenario: Scenario
    rules: tuple[str | Stop, ...]
    """The rule that must report the bug. There are several only if the schedule decides which one is broken first."""

    is_slow: bool
    """Whether the search usually takes more than a third of a second. The default tier leaves such bugs out."""

    @property
    def name(self) -> str:
        return self.put_in.__name__

    def rule_broken_in(self, result: RunResult) -> str | Stop | None:
        """Return the one of `rules` that has ended the run, or None."""
        if result.crash is None:
            return result.rule if result.rule in self.rules else None
        stops = [rule for rule in self.rules if isinstance(rule, Stop) and rule.error == result.crash.error]
        return next((stop for stop in stops if stop.text in result.crash.text), None)


BUGS: dict[str, Bug] = {}


def bug(scenario: Scenario, rule: str | Stop, *others: str | Stop, is_slow: bool = False) -> Callable[[Patch], Patch]:
    """Register a bug. The docstring of its patch says what it breaks."""

    def register(put_in: Patch) -> Patch:
        assert put_in.__doc__, f"{put_in.__name__} has no description"
        BUGS[put_in.__name__] = Bug(put_in, scenario, (rule, *others), is_slow)
        return put_in

    return register
