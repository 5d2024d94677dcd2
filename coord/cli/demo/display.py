"""The output of `coord demo`: its narration and, in a terminal, the holders panel of `coord top` below the narration.

rich's `Live` erases a frame by counting lines upwards from the cursor. That count is wrong after the terminal has
rewrapped the lines for a new width, or has echoed a key such as Ctrl-C. The cursor therefore stays on an empty line
above the panel. `Live` counts only that line, and each frame erases everything below the cursor.
"""

import os
import signal
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import click
import trio
from rich.console import Console
from rich.control import Control
from rich.live import Live
from rich.segment import ControlType, Segment, Segments

from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.exit_codes import first_leaf
from coord.cli.common.signals import on_signals
from coord.cli.tui.data.follower import HistoryFollower
from coord.cli.tui.data.pollers import open_poller
from coord.cli.tui.data.samples import Samples
from coord.cli.tui.data.trouble import TroubleRules, flag_trouble
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.terminal import WRAP_OFF, WRAP_ON
from coord.cli.tui.widgets.holders import render_holders

FRAME_INTERVAL: Final = 0.2  # seconds; a killed worker's bar drains in about ten frames
MAX_WIDTH: Final = 120  # cells; enough for the long bars, and the demo's paths and names are short
MAX_HEIGHT: Final = 9  # lines for the frame, the column titles, and three groups with one holder each
MIN_HEIGHT: Final = 5  # lines; a smaller panel has no room for a holder
RESERVED_LINES: Final = 4  # for the newest narration and the cursor

RESIZE_PAUSE: Final = 0.5
"""Seconds without a panel after a resize. While the user drags the window narrower, the terminal would rewrap each new
frame, and push its first lines into the scrollback, where they cannot be erased."""

# Erasing starts in the second column, because tmux copies a screen to its scrollback if it is erased from the corner.
ERASE_BELOW: Final = "\r \x1b[J\r"


@asynccontextmanager
async def open_display(servers: str) -> AsyncIterator[Callable[[str], None]]:
    """Yield a function that prints a line of narration. In a terminal, show the holders until the block exits."""
    console = Console()
    if not sys.stdout.isatty() or not console.is_interactive:
        yield click.echo
        return

    panel = _LivePanel(console)
    async with on_signals([signal.SIGTSTP], panel.suspend), trio.open_nursery() as nursery:
        nursery.start_soon(panel.run, servers)
        yield panel.print_above
        nursery.cancel_scope.cancel()


class _LivePanel:
    """The holders panel in a terminal."""

    def __init__(self, console: Console) -> None:
        self._console = console
        # With `auto_refresh`, rich would draw from a thread of its own.
        self._live = Live(console=console, auto_refresh=False, transient=True, redirect_stdout=False)
        self._window = os.get_terminal_size()
        self._hidden_until = trio.current_time()

    async def run(self, servers: str) -> None:
        """Show the holders until the task is cancelled. An error ends only the panel, so that the demo continues."""
        samples = Samples()
        history = HistoryFollower()  # knows when each hold began
        try:
            async with open_poller(ClusterOptions(servers)) as cluster:
                await cluster.discover_members()
                while True:
                    view = samples.observe(await cluster.take_sample())
                    with trio.move_on_after(FRAME_INTERVAL):  # a query to a killed server must not freeze the panel
                        await history.update(cluster.clients, view, FRAME_INTERVAL)
                    self._draw(flag_trouble(history.add_to(view), TroubleRules()))
                    await trio.sleep(FRAME_INTERVAL)
        except Exception as error:
            with suppress(OSError):  # the terminal may be gone
                self.print_above(f"the demo continues without the holders panel: {first_leaf(error)!r}")
        finally:
            self._hide()

    def print_above(self, line: str) -> None:
        # The terminal wraps a long line itself, so that a printed command can be copied.
        self._console.print(Segments([_make_control(ERASE_BELOW), Segment(line), Segment.line()]), crop=False)

    def suspend(self, _: signal.Signals) -> None:
        """Restore the terminal, and stop this process as Ctrl-Z does by default."""
        self._hide()
        os.kill(os.getpid(), signal.SIGSTOP)

    def _draw(self, view: ClusterView) -> None:
        window = os.get_terminal_size()  # rich prefers COLUMNS and LINES, which miss a resize
        if window != self._window:
            self._window = window
            self._hidden_until = trio.current_time() + RESIZE_PAUSE

        width = min(window.columns, MAX_WIDTH)
        height = min(window.lines - RESERVED_LINES, MAX_HEIGHT)
        if height < MIN_HEIGHT or trio.current_time() < self._hidden_until or _is_background_job():
            self._hide()
            return

        canvas = Console(width=width, height=height)
        with canvas.capture() as capture:
            canvas.print(render_holders(view, width=width, height=height))
        panel = "\n" + capture.get().rstrip("\n")
        cursor_up = Control.move_to_column(0, y=-panel.count("\n"))
        frame = _make_control(f"{ERASE_BELOW}{WRAP_OFF}{panel}{cursor_up}{WRAP_ON}")

        self._live.start()
        self._live.update(Segments([frame]), refresh=True)

    def _hide(self) -> None:
        """Erase the panel and show the cursor. Never raises, even if the terminal is gone."""
        self._live.update(Segments([_make_control(ERASE_BELOW)]))
        with suppress(OSError):
            self._live.stop()


def _make_control(sequence: str) -> Segment:
    """Return a segment that rich writes unchanged, and treats as a mere return to the start of the line."""
    return Segment(sequence, control=[(ControlType.CARRIAGE_RETURN,)])


def _is_background_job() -> bool:
    try:
        return os.tcgetpgrp(sys.stdout.fileno()) != os.getpgrp()
    except OSError:
        return False  # the terminal has no job control
