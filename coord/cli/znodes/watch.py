"""`coord watch`: print the changes of a znode or a subtree as they happen, or run a command for each."""

import json
import os
import subprocess
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial
from math import inf

import click
import trio

from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.lines import print_lines
from coord.cli.common.znode_paths import path_argument
from coord_client import Client, SessionState, WatchEvent
from coord_protocol.errors import SessionExpired, WatchOverflow
from coord_protocol.printable import printable

Report = Callable[[str, str, int | None], Awaitable[None]]
"""Function that reports one event, given its type, its path and its zxid. The zxid is None if it is not known."""


@click.command()
@path_argument
@click.option("-r", "--recursive", is_flag=True, help="Also watch everything below it, now and later.")
@click.option("-n", "--count", type=click.IntRange(min=1), help="Exit after this many events.  [default: Ctrl-C]")
@click.option("--initial", is_flag=True, help="Begin with an event INITIAL, as soon as the watch is set.")
@json_option
@cluster_options
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND…]")
def watch(
    cluster: ClusterOptions,
    *,
    path: str,
    recursive: bool,
    count: int | None,
    initial: bool,
    as_json: bool,
    command: tuple[str, ...],
) -> None:
    """Print a line for each change of a znode, until Ctrl-C: time, type and path. Or run COMMAND for each.

    \b
        coord watch /config --initial -- sh -c 'coord get /config > app.conf'

    The znode need not exist. An event does not contain the znode's new data, so read the znode if you need it. A GAP
    line means that events may be missing, because the connection was renewed or events came too fast. After a GAP, read
    the znodes that you depend on again. Works with servers from ZooKeeper 3.6 on.

    COMMAND runs once for each event, also for a GAP, one run at a time. Its environment has COORD_EVENT_TYPE,
    COORD_EVENT_PATH, COORD_EVENT_ZXID (empty if unknown) and COORD_SERVERS; its stdin is empty. The watch continues if
    COMMAND fails. Exits with 126 if COMMAND cannot be run, 127 if it does not exist.
    """
    if command and as_json:
        raise click.UsageError("give --json or a COMMAND, not both: with a COMMAND, events are not printed")
    report = partial(_run_command, cluster, command) if command else partial(_print_event, as_json)
    cluster.run(lambda client: _follow(client, path, recursive, initial, count or inf, report), endless=True)


async def _follow(client: Client, path: str, recursive: bool, initial: bool, left: float, report: Report) -> None:
    """Watch `path` and report `left` events, or all events if `left` is infinite. Set the watch again if it is lost."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_report_states, client)
        is_first = True
        while left:
            try:
                async with client.watch(path, recursive=recursive) as events:
                    if is_first:
                        click.echo(f"watching {path}", err=True)
                    if initial or not is_first:
                        await report("INITIAL" if is_first else "GAP", path, None)
                        left -= 1
                    is_first = False
                    while left and (event := await anext(events, None)) is not None:
                        await report(_kind(event), event.path, event.zxid if event.zxid >= 0 else None)
                        left -= 1
            except (SessionExpired, WatchOverflow):
                continue  # set a new watch, and report a gap for the events in between
        nursery.cancel_scope.cancel()


async def _report_states(client: Client) -> None:
    """Print a message on stderr when the session loses its server."""
    with client.states() as states:
        async for state in states:
            if state is not SessionState.CONNECTED:
                click.echo(f"{state.value}: looking for a server", err=True)


def _kind(event: WatchEvent) -> str:
    return "GAP" if event.is_gap else event.type.name


async def _print_event(as_json: bool, kind: str, path: str, zxid: int | None) -> None:
    time = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%f}"[:-3] + "Z"
    document = {"time": time, "type": kind, "path": path, "zxid": zxid}
    print_lines([json.dumps(document) if as_json else f"{time} {kind} {path}"])


async def _run_command(
    cluster: ClusterOptions, command: tuple[str, ...], kind: str, path: str, zxid: int | None
) -> None:
    """Run the user's command for one event, and wait until it ends.

    Other clients choose the path, so it is passed in the environment, and never as a part of the command line.
    """
    event = {"COORD_EVENT_TYPE": kind, "COORD_EVENT_PATH": path, "COORD_EVENT_ZXID": "" if zxid is None else str(zxid)}
    environment = {**os.environ, **cluster.environment, **event}
    try:
        ended = await trio.run_process(command, stdin=subprocess.DEVNULL, env=environment, check=False)
    except OSError as error:
        code = ExitCode.NOT_FOUND if isinstance(error, FileNotFoundError) else ExitCode.CANNOT_RUN
        raise Failure(f"cannot run {command[0]}: {error.strerror}", code) from None
    if ended.returncode:
        click.echo(printable(f"{command[0]} ended with {ended.returncode} after {kind} {path}"), err=True)
