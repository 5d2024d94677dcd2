"""The narration of `coord demo`: its scenes, their steps, and the summary."""

from collections.abc import Callable
from typing import Final, NamedTuple

import trio
from rich.text import Text

from coord.cli.tui.widgets.styles import FAILURE_MARK, LABEL, RECOVERY, RECOVERY_MARK, TITLE, TROUBLE

FAULT_WIDTH: Final = 25  # cells of the summary's first column


class Outcome(NamedTuple):
    """One line of the summary."""

    fault: str
    seconds: float
    """Measured time to recover."""
    checked: str


class Narrator:
    """Tells what the demo does. The lines fit 80 columns, except for commands that the user may copy."""

    def __init__(self, print_line: Callable[[Text], None]) -> None:
        self.steps = 0
        """Number of steps so far."""
        self._scenes = 0
        self._print_line = print_line
        self._started_at = trio.current_time()

    def begin_scene(self, heading: str, sentence: str) -> None:
        self._scenes += 1
        if self._scenes > 1:
            self._print_line(Text())
        self._print_line(Text(f"{self._scenes}. {heading}", TITLE))
        self._print_line(Text(sentence))

    def tell(self, text: str) -> None:
        self._print_step(Text(f"  {text}"))

    def tell_failure(self, text: str) -> None:
        self._print_step(Text(f"{FAILURE_MARK} {text}", TROUBLE))

    def tell_recovery(self, text: str) -> None:
        self._print_step(Text(f"{RECOVERY_MARK} {text}", RECOVERY))

    def summarize(self, outcomes: list[Outcome], verdict: str, advice: list[str]) -> None:
        """Print a table of the faults, the result of the final check, and what to try next."""
        mark = Text(f"{RECOVERY_MARK} ", RECOVERY)
        self._print_line(Text())
        self._print_line(Text("Summary", TITLE))
        self._print_line(Text(f"  {'fault':{FAULT_WIDTH}}recovery  checked", LABEL))
        for fault, seconds, checked in outcomes:
            self._print_line(Text.assemble(mark, f"{fault:{FAULT_WIDTH}}{seconds:6.2f} s  {checked}"))
        self._print_line(Text.assemble(mark, (verdict, TITLE)))

        self._print_line(Text())
        for line in advice:
            self._print_line(Text(line))

    def _print_step(self, text: Text) -> None:
        self.steps += 1
        seconds = trio.current_time() - self._started_at
        self._print_line(Text.assemble((f"{seconds:5.1f} s ", LABEL), text))
