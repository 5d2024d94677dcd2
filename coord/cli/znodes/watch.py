"""`coord watch`: print the changes of a znode or a subtree as they happen, or run a command for each."""

import json
import os
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from functools import partial
from math import inf
from typing import Final, Literal, NamedTuple

import click
import trio

from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.exit_codes import ExitCode, Failure, checking_arguments
from coord.cli.common.lines import print_lines
from coord.cli.common.parameters import Parsed, parse_zxid
from coord.cli.common.signals import cancelled_by_signals
from coord.cli.common.znode_documents import data_document, iso_time, local_time, stat_document
from coord.cli.common.znode_paths import path_argument, path_variable
from coord.platform import IS_UNIX
from coord.platform.process import with_descendants
from coord_client import Client, SessionState, Znode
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


@click.command()
@path_argument
@click.option("-r", "--recursive", is_flag=True, help="Also watch everything below it, now and later.")
@click.option(
    "--after",
    type=Parsed("ZXID|now", _parse_position),
    default="now",
    show_default=True,
    help="Begin with the changes after this zxid.",
)
@click.option("-n", "--max", "most", type=click.IntRange(min=1), help="Exit after this many events.  [default: Ctrl-C]")
@click.option("--initial", is_flag=True, help="Begin with an event INITIAL, as soon as the watch is set.")
@json_option
@cluster_options
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND…]")
def watch(
    cluster: ClusterOptions,
    *,
    path: str,
    recursive: bool,
    after: int | Literal["now"],
    most: int | None,
    initial: bool,
    as_json: bool,
    command: tuple[str, ...],
) -> None:
    """Print a line for each change of a znode, until Ctrl-C: time, type, path, zxid and data. Or run COMMAND.

    \b
        coord watch /config --initial -- sh -c 'coord get /config > app.conf'
        coord watch /jobs --recursive

    The znode need not exist. Without --recursive, the watch also reports the creation and deletion of its children. It
    misses no change, also if it has to move to another server. It needs coord's servers.

    All lines of a transaction have the same zxid, and --max lets the last transaction end. To continue later, pass the
    last zxid to --after. After an interruption, pass that zxid minus 1, which repeats the last transaction. Exits with
    1 if the server has forgotten the next change.

    In place of a zxid, --after takes the `position` of --json, or COORD_EVENT_POSITION. A position is refused by
    another cluster, and after a restore.

    COMMAND runs once for each event, one run at a time. Its environment has COORD_EVENT_TYPE, COORD_EVENT_PATH,
    COORD_EVENT_ZXID and COORD_SERVERS. Its stdin has the new data of the event's znode, and is empty for a deletion.
    The watch continues if COMMAND fails. Exits with 126 if COMMAND cannot be run, 127 if it does not exist.
    """
    if command and as_json:
        raise click.UsageError("give --json or a COMMAND, not both: with a COMMAND, events are not printed")
    if initial and after != "now":
        raise click.UsageError(
            "give --initial or --after, not both: INITIAL has the present data, not the earlier data"
        )
    report: Report = partial(_run_command, cluster, command) if command else partial(_print_event, as_json=as_json)

    async def run(client: Client) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_report_states, client)
            await _follow(after, client, path, recursive, initial, most or inf, report)
            nursery.cancel_scope.cancel()

    cluster.follow(run, reports_waits=True)


async def _follow(
    after: int | Literal["now"], client: Client, path: str, recursive: bool, initial: bool, left: float, report: Report
) -> None:
    """Report at least `left` events, in whole transactions. `left` may be infinite."""
    if after != "now":
        with checking_arguments():
            await client.sync(path, at_least=after)
    async with client.watch(path, recursive=recursive, after=after) as changes:
        lineage = client.session.lineage
        start = changes.zxid if after == "now" else lineage.zxid_of(after)
        click.echo(f"watching {path} after zxid {start}", err=True)
        if initial:
            znode = None
            with suppress(NoNode):  # without the data, a COMMAND that copies its stdin would empty its copy
                znode = await client.get(path)
            await report(_Event("INITIAL", path, start, znode, lineage.position(start), time.time_ns() // 1_000_000))
            left -= 1
        while left > 0 and (change_set := await anext(changes, None)) is not None:
            zxid, events, time_ms = change_set
            for event_type, changed, data, stat in events:
                znode = stat and Znode(data or b"", stat)
                await report(_Event(event_type.name, changed, zxid, znode, lineage.position(zxid), time_ms))
            left -= len(events)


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
    words = [local_time(event.time_ms), event.type, event.path, str(event.zxid)]
    document: dict[str, object] = {
        "time": iso_time(event.time_ms),
        "type": event.type,
        "path": event.path,
        "zxid": event.zxid,
        "position": str(event.position),  # jq and JavaScript would round such a large number
    }
    if event.znode is not None:
        # The data is quoted, so that it cannot forge further lines.
        words.append(json.dumps(event.znode.data.decode(errors="backslashreplace")))
        document |= {**data_document(event.znode.data), "stat": stat_document(event.znode.stat)}
    print_lines([json.dumps(document) if as_json else " ".join(words)])


async def _run_command(cluster: ClusterOptions, command: tuple[str, ...], event: _Event) -> None:
    """Run the user's command for one event, and wait until it ends.

    Other clients choose the path, so it is passed in the environment, and never as a part of the command line.
    """
    kind, path, zxid, znode, position, _ = event
    named = {
        "COORD_EVENT_TYPE": kind,
        "COORD_EVENT_PATH": path_variable(path),
        "COORD_EVENT_ZXID": str(zxid),
        "COORD_EVENT_POSITION": str(position),
    }
    environment = {**os.environ, **cluster.environment, **named}
    # In `coord shell`, this is not the main thread, and the shell cancels the task after a signal.
    async with cancelled_by_signals() if cluster.session is None else nullcontext():
        try:
            ended = await trio.run_process(
                command, stdin=znode.data if znode else b"", env=environment, check=False, deliver_cancel=_stop
            )
        except OSError as error:
            code = ExitCode.NOT_FOUND if isinstance(error, FileNotFoundError) else ExitCode.CANNOT_RUN
            raise Failure(f"cannot run {command[0]}: {error.strerror}", code) from None
    if ended.returncode:
        click.echo(printable(f"{command[0]} ended with {ended.returncode} after {kind} {path}"), err=True)


async def _stop(process: trio.Process) -> None:
    """Stop the command and its descendants. They share this process's group, so that they can use the terminal."""
    if not IS_UNIX:  # the descendants have got the Ctrl-C from their console
        process.kill()
        return
    running = _signal_each(with_descendants(process.pid), signal.SIGTERM)
    # trio cancels this function when the command has ended, but a descendant may outlive the command.
    with trio.CancelScope(deadline=trio.current_time() + KILL_AFTER, shield=True):
        while running := _signal_each(running, 0):
            await trio.sleep(STOP_POLL)
    _signal_each([each for pid in running for each in with_descendants(pid)], signal.SIGKILL)


def _signal_each(pids: list[int], number: int) -> list[int]:
    """Send a signal to processes, and return the processes that it has reached. Signal 0 has no effect on them."""
    reached = []
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.append(pid)
    return reached
