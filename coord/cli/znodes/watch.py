"""`coord watch`: print the changes of a znode or a subtree as they happen, or run a command for each."""

import json
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from functools import partial
from math import inf
from typing import Final, Literal, NamedTuple

import click
import trio

from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.exit_codes import ExitCode, Failure, checking_arguments
from coord.cli.common.lines import print_lines
from coord.cli.common.parameters import Parsed, RunsProgram, json_option, parse_zxid
from coord.cli.common.signals import cancelled_by_signals
from coord.cli.common.znode_documents import data_document, format_iso_time, format_local_time, stat_document
from coord.cli.common.znode_paths import path_argument, path_variable
from coord.platform import IS_UNIX
from coord.platform.environment import read_caller_environment
from coord.platform.process import signal_all, with_descendants
from coord_client import Client, SessionState, Znode
from coord_protocol.default_flags import strip_default_flags
from coord_protocol.errors import NoNode
from coord_protocol.printable import printable

KILL_AFTER: Final = 2.0  # seconds between SIGTERM and SIGKILL for a command that runs when the watch ends
STOP_POLL: Final = 0.02  # seconds between two checks whether that command and its descendants have ended


class _Event(NamedTuple):
    """One line of output, or one run of the user's command."""

    type: str
    path: str
    zxid: int
    znode: Znode | None
    """The znode after the change, or at the start; None if it does not exist."""
    position: int
    """The zxid as a `ChangeStream.position`."""
    time_ms: int
    """Unix time of the change; for INITIAL, the time at which the watch was set."""


Report = Callable[[_Event], Awaitable[None]]


def _parse_position(text: str) -> int | Literal["now"]:
    try:
        return "now" if text == "now" else parse_zxid(text)
    except ValueError:
        raise ValueError(f"{text!r}: give a zxid, such as the mzxid of `coord get --stat`, or now") from None


@click.command(cls=RunsProgram)
@path_argument
@click.option("-r", "--recursive", is_flag=True, help="Also watch all descendants, including future ones.")
@click.option(
    "--after",
    type=Parsed("ZXID|now", _parse_position),
    default="now",
    show_default=True,
    help="Begin with the changes after this zxid.",
)
@click.option(
    "-n",
    "--max",
    "max_events",
    type=click.IntRange(min=1),
    help="Exit after this many events.  [default: run until Ctrl-C]",
)
@click.option("--initial", is_flag=True, help="Report an INITIAL event as soon as the watch is set.")
@json_option
@cluster_options
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND…]")
def watch(
    cluster: ClusterOptions,
    *,
    path: str,
    recursive: bool,
    after: int | Literal["now"],
    max_events: int | None,
    initial: bool,
    as_json: bool,
    command: tuple[str, ...],
) -> None:
    """Print a line for each change of a znode (time, type, path, zxid and data), or run COMMAND for each, until Ctrl-C.

    \b
        coord watch /config --initial -- sh -c 'cat > app.new && test -s app.new && mv app.new app.conf'
        coord watch /todo --recursive

    The znode does not have to exist. Without --recursive, COMMAND runs only for the znode itself, while printed lines
    also show the creation and deletion of its children. No change is missed, even if the watch has to move to another
    server. Requires coord servers.

    All lines of a transaction have the same zxid, and --max never stops in the middle of a transaction. To resume
    later, pass the last zxid to --after. After an interruption, pass that zxid minus 1, which repeats the last
    transaction. Exits with 1 if the next change is no longer in the server's history.

    Instead of a zxid, --after also accepts the `position` of --json, or COORD_EVENT_POSITION. Unlike a zxid, a position
    is rejected by a different cluster, and after a restore.

    COMMAND runs once for each event, one run at a time. Its environment contains COORD_EVENT_TYPE, COORD_EVENT_PATH,
    COORD_EVENT_ZXID and COORD_SERVERS. It gets the znode's new data on stdin, or nothing if the znode does not exist.
    If COMMAND fails, the watch continues with the next event. Exits with 126 if COMMAND cannot be run, and with 127 if
    it does not exist.
    """
    if command and as_json:
        raise click.UsageError("give --json or a COMMAND, not both: with a COMMAND, events are not printed")
    if initial and after != "now":
        raise click.UsageError(
            "give --initial or --after, not both: INITIAL has the present data, not the earlier data"
        )
    report: Report = partial(_run_command, cluster, command) if command else partial(_print_event, as_json=as_json)
    # A command that installs its stdin would mistake a child's data for the znode's. A printed line names its znode.
    skips_children = bool(command) and not recursive

    async def run(client: Client) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_report_states, client)
            await _follow(
                client,
                path,
                report,
                after=after,
                recursive=recursive,
                skips_children=skips_children,
                initial=initial,
                min_events=max_events or inf,
            )
            nursery.cancel_scope.cancel()

    cluster.run(run, reports_waits=True)


async def _follow(
    client: Client,
    path: str,
    report: Report,
    *,
    after: int | Literal["now"],
    recursive: bool,
    skips_children: bool,
    initial: bool,
    min_events: float,
) -> None:
    """Report at least `min_events` events, in whole transactions. `min_events` may be infinite."""
    events_left = min_events
    if after != "now":
        with checking_arguments():
            await client.sync(path, at_least=after)

    async with client.watch(path, recursive=recursive, after=after) as changes:
        lineage = client.session.lineage
        start = changes.zxid if after == "now" else lineage.to_zxid(after)
        click.echo(f"watching {path} after zxid {start}", err=True)

        if initial:
            # The initial event carries the current data. Otherwise a COMMAND such as `cat > file` would empty its file.
            znode = None
            with suppress(NoNode):
                znode = await client.get(path)
            now_ms = time.time_ns() // 1_000_000
            await report(_Event("INITIAL", path, start, znode, lineage.position(start), now_ms))
            events_left -= 1

        while events_left > 0:
            change_set = await anext(changes, None)
            if change_set is None:
                break
            zxid, events, time_ms = change_set
            for event_type, changed_path, data, stat in events:
                if skips_children and changed_path != path:
                    continue
                znode = None if stat is None else Znode(data or b"", stat)
                await report(_Event(event_type.name, changed_path, zxid, znode, lineage.position(zxid), time_ms))
                events_left -= 1


async def _report_states(client: Client) -> None:
    """Print a message on stderr when the session loses its server, and when it has a server again."""
    was_interrupted = False
    with client.states() as states:
        async for state in states:
            if state is not SessionState.CONNECTED:
                was_interrupted = True
                click.echo(f"{state.value}: looking for a server", err=True)
            elif was_interrupted:
                click.echo(f"{state.value}: the watch continues", err=True)


async def _print_event(event: _Event, *, as_json: bool) -> None:
    words = [format_local_time(event.time_ms), event.type, event.path, str(event.zxid)]
    document: dict[str, object] = {
        "time": format_iso_time(event.time_ms),
        "type": event.type,
        "path": event.path,
        "zxid": event.zxid,
        "position": str(event.position),  # jq and JavaScript would round such a large number
    }
    if event.znode is not None:
        # The data is quoted, so that it cannot forge further lines.
        words.append(json.dumps(strip_default_flags(event.znode.data).decode(errors="backslashreplace")))
        document |= {**data_document(event.znode.data), "stat": stat_document(event.znode.stat)}
    print_lines([json.dumps(document) if as_json else " ".join(words)])


async def _run_command(cluster: ClusterOptions, command: tuple[str, ...], event: _Event) -> None:
    """Run the user's command for one event, and wait until it ends.

    Other clients choose the path, so it is passed in the environment, and never as a part of the command line.
    """
    event_variables = {
        "COORD_EVENT_TYPE": event.type,
        "COORD_EVENT_PATH": path_variable(event.path),
        "COORD_EVENT_ZXID": str(event.zxid),
        "COORD_EVENT_POSITION": str(event.position),
    }
    environment = {**read_caller_environment(), **cluster.environment, **event_variables}
    stdin = event.znode.data if event.znode else b""

    # In `coord shell`, this is not the main thread, and the shell cancels the task after a signal.
    signal_handling = nullcontext() if cluster.is_in_shell else cancelled_by_signals()
    async with signal_handling:
        try:
            ended = await trio.run_process(
                command, stdin=stdin, env=environment, check=False, deliver_cancel=_stop_command
            )
        except OSError as error:
            code = ExitCode.NOT_FOUND if isinstance(error, FileNotFoundError) else ExitCode.CANNOT_RUN
            raise Failure(f"cannot run {command[0]}: {error.strerror}", code) from None
    if ended.returncode:
        click.echo(printable(f"{command[0]} ended with {ended.returncode} after {event.type} {event.path}"), err=True)


async def _stop_command(process: trio.Process) -> None:
    """Stop the command and its descendants. They share this process's group, so that they can use the terminal."""
    if not IS_UNIX:  # the descendants have received the Ctrl-C from their console
        process.kill()
        return

    running = signal_all(with_descendants(process.pid), signal.SIGTERM)
    # trio cancels this function when the command has ended, but a descendant may outlive the command.
    with trio.CancelScope(deadline=trio.current_time() + KILL_AFTER, shield=True):
        while running := signal_all(running, 0):
            await trio.sleep(STOP_POLL)

    survivors = [descendant for pid in running for descendant in with_descendants(pid)]
    signal_all(survivors, signal.SIGKILL)
