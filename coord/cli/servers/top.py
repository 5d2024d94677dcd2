"""`coord top`: a live view of locks, waiting clients, members and rates."""

import io
import re
import sys
from datetime import UTC, datetime
from pathlib import Path

import click
import trio
from rich.console import Console

from coord.cli.common.cluster import ClusterOptions, connection_options
from coord.cli.common.exit_codes import Failure
from coord.cli.common.parameters import Duration
from coord.cli.common.survey import describe_problems, exit_code_without_status
from coord.cli.tui.app import App, sample_once
from coord.cli.tui.frame import CUT, Frame
from coord.cli.tui.screen import Screen, Sort
from coord.cli.tui.terminal import Terminal
from coord.cli.tui.view import ScreenSize, view

SVG_TITLE = "coord top"
WIDTHS_IN_PIPE = (120, 240, 1920)  # cells; the first width that cuts nothing is used
_WEB_FONTS = re.compile(r"@font-face \{.*?\}", re.DOTALL)  # rich's image would load its fonts from the network


@click.command(name="top")
@click.option("--once", is_flag=True, help="Print one frame with all rows, and exit.")
@click.option(
    "--svg", type=click.Path(dir_okay=False, writable=True, path_type=Path),
    help="Save the last frame as an SVG image when you quit, or with --once the only one.",
)  # fmt: skip
@click.option(
    "--interval", type=Duration(min=0.1), default=1.0, show_default=True,
    help="Seconds between updates.",
)  # fmt: skip
@click.option(
    "--filter", "wanted", default="", help="List only entries with this text in their path or in their holder's name."
)
@click.option(
    "--sort", type=click.Choice([str(sort) for sort in Sort]), default=str(Sort.WAITING), show_default=True,
    help="Sort order of the list.",
)  # fmt: skip
@connection_options
def top(cluster: ClusterOptions, *, once: bool, svg: Path | None, interval: float, wanted: str, sort: str) -> None:
    """Watch a cluster: locks, leases and their holders, waiting clients, members, rates and events.

    Enter shows details, / filters, s sorts, p pauses, ? shows help, q quits. Operators can close a session or revoke a
    lease with x, after a confirmation.

    The view keeps running when servers fail, and reconnects to them later. It uses no colours if NO_COLOR is set.
    """
    if svg is not None and not svg.absolute().parent.is_dir():
        raise click.BadParameter(
            f"{svg.parent} is not a directory; create it, or save the image elsewhere", param_hint="--svg"
        )
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")  # a terminal without Unicode shows question marks
    console = Console(highlight=False)
    screen = Screen(sort=Sort(sort), filter=wanted, zone=datetime.now().astimezone().tzinfo or UTC)
    frame: Frame | None
    if once:
        frame = _frame_of_now(cluster, interval, screen, console)
        if svg is None:
            console.print(frame, end="", crop=False)
    else:
        frame = _watch(cluster, interval, screen, console)
    if svg is not None and frame is not None:
        _save(frame, svg)


def _frame_of_now(cluster: ClusterOptions, interval: float, screen: Screen, console: Console) -> Frame:
    model, answers = trio.run(sample_once, cluster, interval)
    if not model.answering:
        message = "\n".join(
            [f"no server of {cluster.servers} reports its status; check --servers", *describe_problems(answers)]
        )
        raise Failure(message, exit_code_without_status(answers))
    if sys.stdout.isatty():
        return view(model, screen, ScreenSize(console.width, None))
    frames = (view(model, screen, ScreenSize(width, None)) for width in WIDTHS_IN_PIPE)
    return next(frame for frame in frames if CUT not in frame.text or frame.width == WIDTHS_IN_PIPE[-1])


def _watch(cluster: ClusterOptions, interval: float, screen: Screen, console: Console) -> Frame | None:
    if not (sys.stdin.isatty() and console.is_terminal) or console.is_dumb_terminal:
        raise click.UsageError("coord top needs a terminal for its screen and its keys; --once prints one frame")
    return trio.run(App(cluster, interval, screen, Terminal(console, sys.stdin.fileno())).run)


def _save(frame: Frame, path: Path) -> None:
    console = Console(record=True, file=io.StringIO(), width=frame.width, force_terminal=True, color_system="truecolor")
    console.print(frame, end="", crop=False)
    try:
        path.write_text(_WEB_FONTS.sub("", console.export_svg(title=SVG_TITLE)), encoding="utf-8")
    except OSError as error:
        raise click.ClickException(f"{path}: {error.strerror}; give --svg a file that can be written") from error
