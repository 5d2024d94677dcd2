"""Creates the picture of `coord demo` for the documentation from a real run. Run it again when the screen changes:

    uv run python -m tests.cli.demo.picture coord/docs/images/coord-demo.svg

It runs the demo in tmux, and saves the screen while the lease of a frozen leader runs out.
"""

import io
import re
import shlex
import sys
from pathlib import Path

import trio
from rich.console import Console
from rich.text import Text

from coord.cli.servers.top import WEB_FONTS
from tests.cli.tui.tmux import terminal

COLUMNS, LINES = 80, 24
HALF_EXPIRED = re.compile(r"frozen .* 1\.\d s")


async def main(path: Path) -> None:
    async with terminal(COLUMNS, LINES) as window:
        await window.enter(f"{shlex.quote(sys.executable)} -m coord demo")
        await window.until_shown("kill -9")
        await window.until(lambda screen: bool(HALF_EXPIRED.search(screen)))
        screen = await window.run("capture-pane", "-p", "-e")
        await window.until_prompt()

    console = Console(record=True, file=io.StringIO(), width=COLUMNS, force_terminal=True)
    console.print(Text.from_ansi(screen.rstrip()))
    path.write_text(WEB_FONTS.sub("", console.export_svg(title="coord demo")), encoding="utf-8")


if __name__ == "__main__":
    trio.run(main, Path(sys.argv[1]))
