"""A program that shows the demo's display for a given server, without the time that the demo needs to start."""

import signal
import sys
from collections.abc import Mapping

import trio
from rich.text import Text

from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.signals import cancelled_by_signals
from coord.cli.demo.display import Display
from coord.cli.demo.panels import Panel
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.widgets.text import render_panel
from coord_client import connect

FIRST_LINES = [f"step {number}" for number in range(30)]  # enough to scroll the window
LONG_LINE = "[bold]" + "a long line, " * 8 + "the end"


def list_paths(view: ClusterView, positions: Mapping[str, int]) -> list[Panel]:
    paths = " ".join(row.path for row in view.rows)
    return [Panel(render_panel(paths, "Paths", height=5), height=5)]


async def main(servers: str) -> None:
    """Lead an election, and print `FIRST_LINES`. Then print `LONG_LINE` for each SIGUSR1."""
    display = Display()
    with trio.open_signal_receiver(signal.SIGUSR1) as signals:
        async with (
            cancelled_by_signals(),
            connect(servers, name="ann") as client,
            client.election("/primary"),
            display.showing(servers, list_paths),
        ):
            for line in FIRST_LINES:
                display.print_line(Text(line))
            async for _ in signals:
                display.print_line(Text(LONG_LINE))


if __name__ == "__main__":
    with errors_as_exit_codes():
        trio.run(main, sys.argv[1])
