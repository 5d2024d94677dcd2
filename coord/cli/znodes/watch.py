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
from coord_client import Client, SessionState, WatchEvent, Znode
from coord_client._operations.changes import HistoryCursor
from coord_protocol.errors import CoordError, NoNode, SessionExpired, WatchOverflow
from coord_protocol.paths import parent_of
from coord_protocol.printable import printable

KILL_AFTER: Final = 2.0  # seconds between SIGTERM and SIGKILL for a command that runs when the watch ends
STOP_POLL: Final = 0.02  # seconds between two checks whether that command and its descendants have ended
LOOK_UP_TIMEOUT: Final = 1.0  # seconds by which the look-up of its time may delay an event


class _Event(NamedTuple):
    """One line of output, or one run of the user's command."""

    type: str
    path: str
    zxid: int | None = None
    """None if it is not known."""
    znode: Znode | None = None
    """The znode after the change, or at the start; None for a deletion, and without --after."""
    position: int | None = None
    """The zxid as a `ChangeStream.position`; None without --after."""
    time_ms: int | None = None
    """Unix time of the change; None if it is not known, and for INITIAL and GAP."""


class _EventTimes:
    """Looks up the times of plain watch events, which have none. An event can be old, for example after a pause of
    this process, or behind a full pipe."""

    def __init__(self, client: Client, path: str, *, recursive: bool) -> None:
        self._client = client
        session = client.session
        self._cursor = HistoryCursor(
            session, session.chroot.to_server(path), 0, is_recursive=recursive, omits_data=True
        )
        self._times: dict[tuple[int, str], int] = {}
        """Times of the last page, by the zxid and the path of the events that its changes cause."""

    async def time_of(self, event: WatchEvent) -> int | None:
        """Return the Unix time of the event in milliseconds; None if the server cannot tell it."""
        key = event.zxid, event.path
        if key not in self._times and event.zxid > 0 and self._client.state is SessionState.CONNECTED:
            self._cursor.skip_to(event.zxid - 1)
            with suppress(CoordError), trio.move_on_after(LOOK_UP_TIMEOUT):
                while key not in self._times and self._cursor.after < event.zxid:
                    if not await self._read_page():
                        break
        return self._times.get(key)

    async def _read_page(self) -> bool:
        """Read the times of the next page. Return whether more pages follow."""
        page, self._times = await self._cursor.read(), {}
        # The event of an unmerged CRDT write has the zxid of an earlier change, and would get the time of that change.
        for change in [] if page.is_partial else page.changes:
            path = self._client.session.chroot.to_client(change.path)
            self._times[change.zxid, path] = self._times[change.zxid, parent_of(path)] = change.time_ms
        return page.has_more


Report = Callable[[_Event], Awaitable[None]]


def _parse_position(text: str) -> int | Literal["now"]:
    try:
        return "now" if text == "now" else parse_zxid(text)
    except ValueError:
        raise ValueError(f"{text!r}: give a zxid, such as the mzxid of `coord stat`, or now") from None


@click.command()
@path_argument
@click.option("-r", "--recursive", is_flag=True, help="Also watch everything below it, now and later.")
@click.option(
    "--after",
    type=Parsed("ZXID|now", _parse_position),
    help="Show each change after this zxid with its data, and miss none. Needs a coord server.",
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
    after: int | Literal["now"] | None,
    most: int | None,
    initial: bool,
    as_json: bool,
    command: tuple[str, ...],
) -> None:
    """Print a line for each change of a znode, until Ctrl-C: time, type and path. Or run COMMAND.

    \b
        coord watch /config --initial -- sh -c 'coord get /config > app.conf'
        coord watch /jobs --recursive --after now

    The znode need not exist. With --after, a line also has the zxid and the new data, and no change is missed. All
    lines of a transaction have the same zxid, and --max lets the last transaction end. To continue later, pass the
    last zxid to --after. After an interruption, pass that zxid minus 1, which repeats the last transaction. Exits with
    1 if the server has forgotten the changes after the zxid.

    In place of a zxid, --after takes the `position` of --json, or COORD_EVENT_POSITION. A position is refused by
    another cluster, and after a restore.

    Without --after, an event does not contain the znode's new data, so read the znode if you need it. A GAP line means
    that events may be missing, because the connection was renewed or events came too fast. After a GAP, read the znodes
    that you depend on again. This works with servers from ZooKeeper 3.6 on.

    The time is the cluster's time at the change. If the server cannot tell that time, as ZooKeeper cannot,
    the line has the time at which it is printed, and --json has "is_time_of_change": false.

    COMMAND runs once for each event, also for a GAP, one run at a time. Its environment has COORD_EVENT_TYPE,
    COORD_EVENT_PATH, COORD_EVENT_ZXID (empty if unknown) and COORD_SERVERS. Its stdin has the new data with --after,
    and is empty otherwise. The watch continues if COMMAND fails. Exits with 126 if COMMAND cannot be run, 127 if it
    does not exist.
    """
    if command and as_json:
        raise click.UsageError("give --json or a COMMAND, not both: with a COMMAND, events are not printed")
    print_event = partial(_print_event, as_json=as_json, with_values=after is not None)
    report: Report = partial(_run_command, cluster, command) if command else print_event

    async def run(client: Client) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_report_states, client)
            if after is None:
                await _follow(client, path, recursive, initial, most or inf, report)
            else:
                await _follow_after(after, client, path, recursive, initial, most or inf, report)
            nursery.cancel_scope.cancel()

    cluster.run(run, endless=True)


async def _follow(client: Client, path: str, recursive: bool, initial: bool, left: float, report: Report) -> None:
    """Watch `path` and report `left` events, or all events if `left` is infinite. Set the watch again if it is lost."""
    is_first = True
    while left:
        try:
            async with client.watch(path, recursive=recursive) as events:
                if is_first:
                    click.echo(f"watching {path}", err=True)
                if initial or not is_first:
                    await report(_Event("INITIAL" if is_first else "GAP", path))
                    left -= 1
                is_first = False
                times = _EventTimes(client, path, recursive=recursive)
                while left and (event := await anext(events, None)) is not None:
                    await report(await _convert(event, times))
                    left -= 1
        except (SessionExpired, WatchOverflow):
            continue  # set a new watch, and report a gap for the events in between


async def _follow_after(
    after: int | Literal["now"], client: Client, path: str, recursive: bool, initial: bool, left: float, report: Report
) -> None:
    """Like `_follow`, for the changes after a zxid. Only whole transactions are reported."""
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
            await report(_Event("INITIAL", path, start, znode, lineage.position(start)))
            left -= 1
        while left > 0 and (change_set := await anext(changes, None)) is not None:
            zxid, events, time_ms = change_set
            for event_type, changed, data, stat in events:
                znode = stat and Znode(data or b"", stat)
                await report(_Event(event_type.name, changed, zxid, znode, lineage.position(zxid), time_ms))
            left -= len(events)


async def _report_states(client: Client) -> None:
    """Print a message on stderr when the session loses its server."""
    with client.states() as states:
        async for state in states:
            if state is not SessionState.CONNECTED:
                click.echo(f"{state.value}: looking for a server", err=True)


async def _convert(event: WatchEvent, times: _EventTimes) -> _Event:
    if event.is_gap:
        return _Event("GAP", event.path)
    return _Event(
        event.type.name, event.path, event.zxid if event.zxid >= 0 else None, time_ms=await times.time_of(event)
    )


async def _print_event(event: _Event, *, as_json: bool, with_values: bool) -> None:
    ms = time.time_ns() // 1_000_000 if event.time_ms is None else event.time_ms
    words = [local_time(ms), event.type, event.path, *([str(event.zxid)] if with_values else [])]
    document: dict[str, object] = {"time": iso_time(ms), "type": event.type, "path": event.path, "zxid": event.zxid}
    document["is_time_of_change"] = event.time_ms is not None
    if event.position is not None:
        document["position"] = str(event.position)  # jq and JavaScript would round such a large number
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
        "COORD_EVENT_ZXID": "" if zxid is None else str(zxid),
        "COORD_EVENT_POSITION": "" if position is None else str(position),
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
