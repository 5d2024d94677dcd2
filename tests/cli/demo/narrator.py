"""A program that shows the demo's display for a given server, without the time that the demo needs to start."""

import signal
import sys

import trio

from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.signals import cancelled_by_signals
from coord.cli.demo.display import open_display
from coord_client import connect

FIRST_LINES = [f"step {number}" for number in range(30)]  # enough to scroll the window
LONG_LINE = "[bold]" + "a long line, " * 8 + "the end"


async def main(servers: str) -> None:
    """Lead an election, and print `FIRST_LINES`. Then print `LONG_LINE` for each SIGUSR1."""
    with trio.open_signal_receiver(signal.SIGUSR1) as signals:
        async with (
            cancelled_by_signals(),
            connect(servers, name="ann") as client,
            client.election("/primary"),
            open_display(servers) as print_line,
        ):
            for line in FIRST_LINES:
                print_line(line)
            async for _ in signals:
                print_line(LONG_LINE)


if __name__ == "__main__":
    with errors_as_exit_codes():
        trio.run(main, sys.argv[1])
