"""`coord queue`: list the items of a queue, and retry or drop them."""

import codecs
import json
import shlex
import shutil
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import click
from rich.cells import cell_len

from coord.admin.queues import (
    SECTIONS,
    FoundItem,
    ListedItem,
    QueueListing,
    Section,
    find_item,
    read_queue,
    settle_items,
)
from coord.admin.recognition import split_item
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.confirmation import require_terminal_or_yes, yes_option
from coord.cli.common.exit_codes import AS_SUPERUSER, ExitCode, Failure
from coord.cli.common.formatting import count, quantity
from coord.cli.common.parameters import TEXT, json_option
from coord.cli.common.queue_items import ITEM_HEADINGS, format_item_cells, format_item_counts
from coord.cli.common.tables import PlainTable
from coord.cli.common.znode_documents import data_document
from coord.cli.common.znode_paths import parse_item_name, path_argument
from coord_client import Client
from coord_client._runtime.concurrency import for_each
from coord_protocol.default_flags import strip_default_flags
from coord_protocol.paths import join
from coord_protocol.printable import printable
from coord_protocol.queues import DEAD, ITEMS, Settlement, is_item_name

LISTED_BY_DEFAULT: Final = 1000  # items in each state
WAITING_BY_DEFAULT: Final = 10  # due and delayed items; more would scroll the held and dead items off the screen
MAX_REFUSALS: Final = 10  # lines in the error message


@click.group()
def queue() -> None:
    """List the items of a queue, and retry or drop them.

    PATH is the path that the application passes to `client.queue`. `coord history PATH ITEM` shows an item's attempts.
    """


@queue.command(name="list")
@path_argument
@click.option(
    "-s", "--state", "states", type=click.Choice(SECTIONS), multiple=True,
    help="List only the items in this state; can be repeated.",
)  # fmt: skip
@click.option(
    "-n", "--max", "max_items", type=click.IntRange(0),
    help=f"Maximum number of listed items in each state.  [default: {LISTED_BY_DEFAULT}; without --state, "
    f"{WAITING_BY_DEFAULT} for due and for delayed items]",
)  # fmt: skip
@json_option
@cluster_options
def list_items(
    cluster: ClusterOptions, *, path: str, states: tuple[str, ...], max_items: int | None, as_json: bool
) -> None:
    """Count and list the items of a queue: first the held items and the dead letters, and then the waiting items.

    \b
        coord queue list /mails
        coord queue list /mails --state dead --json

    `age` is the time since the item was added, retried, or moved to the dead letters. `attempt` is the number of times
    that the item was taken. Long errors are truncated; --json has the full error, and the first 200 bytes of the data.

    The counts always include all items. If the list leaves items out, a line that begins with MORE says so, and --json
    sets `is_truncated`.

    Exits with 1 if PATH is not a queue.
    """
    limits = _choose_limits(states, max_items)
    listing = cluster.read(partial(read_queue, path=path, limits=limits), is_list=True)
    truncated = [state for state, limit in limits.items() if listing.counts[state] > limit]
    if as_json:
        click.echo(json.dumps(_build_listing_document(path, listing, is_truncated=bool(truncated))))
        return

    click.echo(printable(f"{path}: {format_item_counts(listing)}"))
    if listing.items:
        _print_items(list(map(format_item_cells, listing.items)))

    # Say what the list leaves out.
    if any(item.info.is_hidden for item in listing.items):
        click.echo(f"HIDDEN: ACLs hide values of items; to see all, {AS_SUPERUSER}")
    listed = Counter(item.state for item in listing.items)
    for state in truncated:
        number = listing.counts[state]
        left_out = quantity(number - listed[state], f"{state} item is", f"{state} items are")
        click.echo(f"MORE: {left_out} left out; --state {state} --max {number} lists all")


def _choose_limits(states: Sequence[str], max_items: int | None) -> dict[Section, int]:
    """Return how many items to list in each state, given the values of --state and --max."""
    limit = LISTED_BY_DEFAULT if max_items is None else max_items
    if states:
        return {state: limit for state in SECTIONS if state in states}

    limits = dict.fromkeys(SECTIONS, limit)
    if max_items is None:
        limits["delayed"] = WAITING_BY_DEFAULT
        limits["due"] = WAITING_BY_DEFAULT
    return limits


def _print_items(rows: Sequence[Sequence[str]]) -> None:
    """Print a table. If the terminal is too narrow for it, print several lines for each item instead."""
    columns = zip(ITEM_HEADINGS, *rows, strict=True)
    column_widths = [max(map(cell_len, column)) for column in columns]
    table_width = sum(column_widths) + 2 * len(column_widths) + 1  # with padding and separators
    if sys.stdout.isatty() and table_width > shutil.get_terminal_size().columns:
        for row in rows:
            _print_item_as_lines(row)
        return

    table = PlainTable(*ITEM_HEADINGS)
    for row in rows:
        table.add_row(*row)
    table.print()


def _print_item_as_lines(row: Sequence[str]) -> None:
    name, state, age, attempt, holder, error, data = row
    first_line = f"{name}  {state}"
    if age:
        first_line += f"  age {age}  attempt {attempt}"
    click.echo(first_line)

    for heading, text in {"holder": holder, "error": error, "data": data}.items():
        if text:
            click.echo(f"  {heading:<6}  {text}")


def _build_listing_document(path: str, listing: QueueListing, *, is_truncated: bool) -> dict[str, Any]:
    return {
        "path": path,
        "counts": listing.counts,
        "oldest_due_ms": listing.oldest_due_ms,
        "items": list(map(_build_item_document, listing.items)),
        "is_truncated": is_truncated,
    }


def _build_item_document(item: ListedItem) -> dict[str, Any]:
    info = item.info
    data_start = strip_default_flags(info.data or b"")
    data_length = info.data_length - len(info.data or b"") + len(data_start)
    if data_length > len(data_start):
        # Truncation may have split the last character. Drop that fragment, so that the text is not shown as binary.
        with suppress(UnicodeDecodeError):
            decoder = codecs.getincrementaldecoder("utf-8")()
            data_start = decoder.decode(data_start).encode()

    data = data_document(data_start)
    return {
        "name": info.name,
        "state": item.state,
        "age_ms": info.age_ms,
        "attempt": info.attempts,
        "holder": info.holder or None,
        "held_ms": info.held_ms if item.is_held else None,
        "due_in_ms": info.delay_ms or None,
        "error": info.error or None,
        "data_start": data["data"],  # not `data`, so that no script takes it for the whole
        "encoding": data["encoding"],
        "data_length": data_length,
        "is_hidden": info.is_hidden,
    }


def _item_selection_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the arguments and options that `retry` and `drop` share."""
    for decorator in (
        json_option,
        click.option("--force", is_flag=True, help="Also take away items that a consumer currently holds."),
        click.option("--dead", is_flag=True, help="Select all dead letters."),
        click.argument("items", type=TEXT, nargs=-1, metavar="[ITEM]…"),
        path_argument,
    ):  # fmt: skip
        command = decorator(command)
    return command


@queue.command()
@_item_selection_options
@cluster_options
def retry(cluster: ClusterOptions, *, path: str, items: Sequence[str], dead: bool, force: bool, as_json: bool) -> None:
    """Move dead letters or other items to the end of their queue. They are due at once, with their attempts reset.

    \b
        coord queue retry /mails --dead
        coord queue retry /mails item-100-0000000007
        coord queue retry /mails/dead/item-100-0000000007

    An ITEM is the name or the path of an item. Exits with 1 if an item does not exist, or is held; the other items are
    still retried.
    """
    choice = _choose_items(cluster, path, items, dead=dead)
    _settle(cluster, choice, Settlement.TO_ITEMS, force=force, as_json=as_json)


@queue.command()
@_item_selection_options
@yes_option
@cluster_options
def drop(
    cluster: ClusterOptions, *, path: str, items: Sequence[str], dead: bool, force: bool, yes: bool, as_json: bool
) -> None:
    """Delete dead letters or other items. Asks for confirmation.

    \b
        coord queue drop /mails --dead
        coord queue drop /mails item-100-0000000007 --force

    An ITEM is the name or the path of an item. Exits with 1 if an item does not exist, or is held; the other items are
    still dropped.
    """
    require_terminal_or_yes(yes)
    choice = _choose_items(cluster, path, items, dead=dead)
    if choice.names and not yes:  # the user may take long to answer, so the session that deletes is opened afterwards
        what = quantity(len(choice.names), "dead letter" if dead else "item")
        click.confirm(printable(f"Drop {what} of {choice.queue}?"), abort=True, err=True)
    _settle(cluster, choice, Settlement.CONSUME, force=force, as_json=as_json)


class _Choice(NamedTuple):
    """The items that a command changes."""

    queue: str
    names: list[str]

    only_dead: bool
    """Whether an item is skipped if it has left the dead letters since the choice."""


def _choose_items(cluster: ClusterOptions, path: str, items: Sequence[str], *, dead: bool) -> _Choice:
    """Return the items that the arguments name. Raises `Failure` if `path` is not a queue."""
    if (first := split_item(path)) is not None:  # PATH is itself an item
        path = first.queue
        items = [first.name, *items]
    if (items and dead) or (not items and not dead):
        raise click.UsageError("either name the items, or pass --dead for all dead letters")
    named = list(dict.fromkeys(parse_item_name(path, item) for item in items))

    async def read_names(client: Client) -> list[str]:
        listing = await read_queue(client, path, limits={})  # also checks that `path` is a queue
        if not dead or not listing.counts["dead"]:
            return named
        children = await client.get_children(join(path, DEAD), in_pages=True)
        return sorted(name for name in children if is_item_name(name))

    names = cluster.read(read_names, is_list=True)
    return _Choice(path, names, only_dead=dead)


def _settle(cluster: ClusterOptions, choice: _Choice, how: Settlement, *, force: bool, as_json: bool) -> None:
    """Retry or drop the items, and print the result. Raises `Failure` if an item is missing or held."""
    verb = "dropped" if how is Settlement.CONSUME else "retried"
    settled: list[str] = []
    try:
        found = cluster.write(partial(_settle_all, choice=choice, how=how, settled=settled, force=force), is_list=True)
    except Failure as error:
        if not settled:
            raise
        if as_json:
            click.echo(json.dumps({"path": choice.queue, verb: settled}))
        state = f"{verb} at least {len(settled):,} of {len(choice.names):,} items before this error"
        raise Failure(f"{error.message}\n{state}", error.exit_code) from None

    done = set(settled)
    held = [name for name in choice.names if name in found and name not in done]
    missing = [name for name in choice.names if name not in found]
    holders = {name: found[name].holder for name in settled if found[name].claims}

    if as_json:
        document = {"path": choice.queue, verb: settled, "held": held, "missing": missing, "former_holders": holders}
        click.echo(json.dumps(document))
    else:
        click.echo(printable(f"{choice.queue}: {verb} {quantity(len(settled), 'item')}"))
        for name, holder in holders.items():
            remedy = "restart that worker if its work hangs in a thread, which keeps running and keeps its locks"
            click.echo(printable(f"{name}: taken away from {holder or 'a worker without a name'}; {remedy}"))

    # Explain each item that was not settled. With --dead, an item that has left the dead letters is not an error.
    refusals = []
    for name in held:
        if found[name].claims and not force:
            refusals.append(f"{name}: a consumer holds the item; --force takes it away")
        else:
            refusals.append(f"{name}: another client has changed the item meanwhile; repeat the command")
    if not choice.only_dead:
        history = f"coord history {shlex.quote(choice.queue)}"
        refusals += [f"{name}: no such item; `{history} {name}` shows whether it is done" for name in missing]
    if refusals:
        lines = refusals[:MAX_REFUSALS]
        if len(refusals) > MAX_REFUSALS:
            lines.append(f"and {count(len(refusals) - MAX_REFUSALS)} more")
        raise Failure("\n".join(lines), ExitCode.NO)


async def _settle_all(
    client: Client, choice: _Choice, how: Settlement, settled: list[str], *, force: bool
) -> dict[str, FoundItem]:
    """Try once to settle each item, and return the items that exist. `settle_items` fills `settled`."""
    directory_names = [DEAD] if choice.only_dead else [ITEMS, DEAD]
    directories = [join(choice.queue, name) for name in directory_names]
    found: dict[str, FoundItem] = {}

    async def find(name: str) -> None:
        if (item := await find_item(client, directories, name)) is not None:
            found[name] = item

    await client.sync(choice.queue)
    await for_each(choice.names, find)

    existing = [found[name] for name in choice.names if name in found]
    allowed = [item for item in existing if force or not item.claims]
    await settle_items(client, allowed, how, settled)
    return found
