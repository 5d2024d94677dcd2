"""The progress bar of long operations. It appears on stderr, and only if stderr is a terminal."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from time import monotonic
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.table import Table


@dataclass(slots=True)
class Tally:
    """The progress of an operation, in any unit."""

    done: int = 0
    total: int = 0
    """0 while the total is unknown."""

    def update(self, done: int, total: int) -> None:
        self.done, self.total = done, total

    def read(self) -> tuple[int, int]:
        return self.done, self.total


@contextmanager
def progress_bar(activity: str, read: Callable[[], tuple[int, int]] = lambda: (0, 0)) -> Iterator[None]:
    """Show a bar during the `with` block, and remove the bar afterwards.

    A thread calls `read` several times a second. `read` returns the finished work and the total work. While the total
    is 0, the bar only shows that the command is alive.
    """
    if not sys.stderr.isatty():
        yield
        return
    from rich.console import Console  # noqa: PLC0415 - scripts start 20 ms sooner without rich
    from rich.live import Live  # noqa: PLC0415

    began = monotonic()

    def draw() -> "Table":
        return _row(activity, *read(), seconds=monotonic() - began)

    with Live(console=Console(stderr=True), get_renderable=draw, transient=True, redirect_stdout=False):
        yield


def _row(activity: str, done: int, total: int, *, seconds: float) -> "Table":
    from rich.progress_bar import ProgressBar  # noqa: PLC0415 - see `progress_bar`
    from rich.table import Table  # noqa: PLC0415

    row = Table.grid(padding=(0, 1))
    share = f"{min(done / total, 1):.0%}" if total else ""
    row.add_row(activity, ProgressBar(total or None, done, width=30), share, f"{seconds:.0f} s")
    return row
