"""`coord top`: a live view of locks, waiting clients, members, events and the tree."""

import io
import json
import re
import sys
from pathlib import Path
from typing import Any

import click
import trio
from rich.console import Console

from coord.cli.common.cluster import ClusterOptions, connection_options
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.parameters import Duration
from coord.cli.common.shortening import CUT
from coord.cli.common.survey import describe_problems, exit_code_without_status
from coord.cli.common.znode_documents import format_id, iso_time
from coord.cli.tui.app import App, sample_once
from coord.cli.tui.frame import RULE, Frame
from coord.cli.tui.holdings import Holding, QueuedZnode
from coord.cli.tui.model import ClusterView, Topic
from coord.cli.tui.screen import Page, Screen, Sort, rows_of
from coord.cli.tui.terminal import Terminal
from coord.cli.tui.trouble import DEFAULT_SLOW, with_trouble
from coord.cli.tui.view import ScreenSize, view

SVG_TITLE = "coord top"
WIDTHS_IN_PIPE = (120, 240, 1920)  # cells; the first width that cuts nothing is used
_WEB_FONTS = re.compile(r"@font-face \{.*?\}", re.DOTALL)  # rich's image would load its fonts from the network


@click.command(name="top")
@click.option(
    "--once", is_flag=True, help="Print one frame with all rows, and exit. Each member of a group also gets a row."
)
@click.option("--json", "as_json", is_flag=True, help="Print the holders and the recent losses as JSON, and exit.")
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
    "--sort", type=click.Choice([str(sort) for sort in Sort]), default=str(Sort.TROUBLE), show_default=True,
    help="Sort order of the list.",
)  # fmt: skip
@click.option(
    "--slow", type=Duration(min=0, min_open=True), default=DEFAULT_SLOW, show_default=True,
    help="Seconds after which a wait for a lock, a held job or a due job counts as trouble.",
)  # fmt: skip
@connection_options
def top(
    cluster: ClusterOptions,
    *,
    once: bool,
    as_json: bool,
    svg: Path | None,
    interval: float,
    slow: float,
    wanted: str,
    sort: str,
) -> None:
    """Watch a cluster: locks, queues and other recipes with their holders, members, rates, events and the tree.

    Trouble comes first: a holder whose time runs low, a nearly full quota, dead letters, an old job, a long wait.

    The keys 1 to 4 show the holders, the events, the tree and the members. Enter opens the selected row, for example
    the timeline of a lock, and Escape returns. / filters, s sorts, p pauses, ? shows help, q quits. Operators can
    revoke a session or a lease with x, after a confirmation.

    The view keeps running when servers fail, and reconnects to them later. It uses no colours if NO_COLOR is set.
    """
    if svg is not None and not svg.absolute().parent.is_dir():
        raise click.BadParameter(
            f"{svg.parent} is not a directory; create it, or save the image elsewhere", param_hint="--svg"
        )
    if as_json and svg is not None:
        raise click.UsageError("--json draws no frame; leave out --svg")
    screen = Screen(Page(filter=wanted), sort=Sort(sort), zone=None)
    if as_json:
        click.echo(json.dumps(_document(_sample(cluster, 0.0, slow), screen)))
        return
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")  # a terminal without Unicode shows question marks
    console = Console(highlight=False)
    frame: Frame | None
    if once:
        frame = _frame_of_now(_sample(cluster, interval, slow), screen, console)
        if svg is None and sys.stdout.isatty():
            console.print(frame, end="", crop=False)
        elif svg is None:
            console.out(_trimmed(frame))
    else:
        frame = _watch(cluster, interval, slow, screen, console)
    if svg is not None and frame is not None:
        _save(frame, svg)


def _sample(cluster: ClusterOptions, interval: float, slow: float) -> ClusterView:
    model, answers = trio.run(sample_once, cluster, interval)
    if not model.answering:
        message = "\n".join(
            [f"no server of {cluster.servers} reports its status; check --servers", *describe_problems(answers)]
        )
        raise Failure(message, exit_code_without_status(answers))
    return with_trouble(model, slow)


def _document(model: ClusterView, screen: Screen) -> dict[str, Any]:
    """Return the list of holders for JSON. Raises `Failure` if it is unknown, because it must not look empty."""
    if model.are_holdings_old:
        raise Failure("no server can list the holders; `coord status` shows why", ExitCode.UNREACHABLE)
    return {
        "time": iso_time(model.wall_ms),
        "why_incomplete": model.why_incomplete or None,
        "holdings": [_holding_document(model, holding) for holding in rows_of(model.holdings, screen)],
        "losses": [
            {"time": iso_time(event.at_ms), "path": event.path, "text": event.text, "why": event.why}
            for event in model.events
            if event.topic is Topic.LOSS and screen.page.filter in event.text
        ],
        "gaps": [{"time": iso_time(each.at_ms), "why": each.why} for each in model.events if each.topic is Topic.GAP],
    }


def _holding_document(model: ClusterView, holding: Holding) -> dict[str, Any]:
    def holder(each: QueuedZnode) -> dict[str, Any]:
        since = model.holds_since(holding, each)
        return _contender_document(model, each) | {
            "held_since": None if since is None else iso_time(since),
            "held_ms": None if since is None else max(model.wall_ms - since, 0),
        }

    return {
        "kind": holding.label,
        "path": holding.path or None,
        "summary": holding.summary.text or None,
        "trouble": {kind.name.lower(): text for kind, text in holding.trouble.items()},
        "permits": holding.permits or None,
        "holders": list(map(holder, holding.holders)),
        "waiting": [_contender_document(model, each) for each in holding.waiting],
    }


def _contender_document(model: ClusterView, contender: QueuedZnode) -> dict[str, Any]:
    lease, detail = contender.lease, model.details.get(contender.znode)
    return {
        "name": contender.name,
        "part": contender.part or None,
        "znode": contender.znode or None,
        "token": None if detail is None else detail.token,
        "created": None if detail is None else iso_time(detail.created_ms),
        "owner": {"id": format_id(lease.lease_id), "kind": lease.kind, "name": lease.name, "address": lease.address},
        "ttl_ms": lease.ttl_ms,
        "remaining_ms": lease.remaining_ms,
    }


def _frame_of_now(model: ClusterView, screen: Screen, console: Console) -> Frame:
    if sys.stdout.isatty():
        return view(model, screen, ScreenSize(console.width, None))
    frames = (view(model, screen, ScreenSize(width, None)) for width in WIDTHS_IN_PIPE)
    return next(frame for frame in frames if CUT not in frame.text or frame.width == WIDTHS_IN_PIPE[-1])


def _trimmed(frame: Frame) -> str:
    """Return the text of a frame without the padding and the rules that only fill its width."""
    title, *lines = frame.text.split("\n")
    lines = [line[: max(len(line.rstrip(RULE)), WIDTHS_IN_PIPE[0])] for line in lines]
    return "\n".join([re.sub(" {4,}", "   ", title), *lines])


def _watch(cluster: ClusterOptions, interval: float, slow: float, screen: Screen, console: Console) -> Frame | None:
    if not (sys.stdin.isatty() and console.is_terminal) or console.is_dumb_terminal or console.legacy_windows:
        raise click.UsageError("coord top needs a terminal with escape sequences; --once prints one frame")
    return trio.run(App(cluster, interval, slow, screen, Terminal(console, sys.stdin.fileno())).run)


def _save(frame: Frame, path: Path) -> None:
    console = Console(record=True, file=io.StringIO(), width=frame.width, force_terminal=True, color_system="truecolor")
    console.print(frame, end="", crop=False)
    try:
        path.write_text(_WEB_FONTS.sub("", console.export_svg(title=SVG_TITLE)), encoding="utf-8")
    except OSError as error:
        raise click.ClickException(f"{path}: {error.strerror}; give --svg a file that can be written") from error
