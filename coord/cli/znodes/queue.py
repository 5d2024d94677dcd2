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
from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.confirmation import require_terminal_or_yes, yes_option
from coord.cli.common.exit_codes import AS_SUPERUSER, ExitCode, Failure
from coord.cli.common.formatting import count
from coord.cli.common.queue_items import ITEM_HEADINGS, counts_line, item_cells
from coord.cli.common.tables import PlainTable
from coord.cli.common.znode_documents import data_document
from coord.cli.common.znode_paths import item_name, path_argument
from coord_client import Client
from coord_client._runtime.concurrency import for_each
from coord_protocol.paths import join, split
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
    "-n", "--max", "most", type=click.IntRange(0),
    help=f"Maximum number of listed items in each state.  [default: {LISTED_BY_DEFAULT}; without --state, "
    f"{WAITING_BY_DEFAULT} for due and for delayed items]",
)  # fmt: skip
@json_option
@cluster_options
def list_items(cluster: ClusterOptions, *, path: str, states: tuple[str, ...], most: int | None, as_json: bool) -> None:
    """Count and list the items of a queue: first the held items and the dead letters, and then the waiting items.

    \b
        coord queue list /jobs
        coord queue list /jobs --state dead --json

    `age` is the time since the item was added, retried, or moved to the dead letters. `attempt` is the number of times
    that the item was taken. The list cuts long errors; --json has the whole error, and the data's first 200 bytes.

    The counts include all items. A line that begins with MORE says that the list leaves out items. With --json, see
    `is_truncated`.

    Exits with 1 if PATH is not a queue.
    """
    limits: dict[Section, int] = {
        state: LISTED_BY_DEFAULT if most is None else most for state in SECTIONS if state in states or not states
    }
    if most is None and not states:
        limits["delayed"] = limits["due"] = WAITING_BY_DEFAULT
    listing = cluster.read(partial(read_queue, path=path, limits=limits), is_list=True)
    truncated = [state for state, limit in limits.items() if listing.counts[state] > limit]
    if as_json:
        click.echo(json.dumps(_document(path, listing, is_truncated=bool(truncated))))
        return
    click.echo(printable(f"{path}: {counts_line(listing)}"))
    if listing.items:
        _print_items(list(map(item_cells, listing.items)))
    if any(item.info.is_hidden for item in listing.items):
        click.echo(f"HIDDEN: ACLs hide values of items; to see all, {AS_SUPERUSER}")
    listed = Counter(item.state for item in listing.items)
    for state in truncated:
        number = listing.counts[state]
        left_out = f"{count(number - listed[state])} {state} items are left out"
        click.echo(f"MORE: {left_out}; --state {state} --max {number} lists all")


def _print_items(rows: Sequence[Sequence[str]]) -> None:
    """Print a table. If the terminal is too narrow for it, each text of an item gets its own line."""
    width = sum(max(map(cell_len, column)) + 2 for column in zip(ITEM_HEADINGS, *rows, strict=True)) + 1
    if sys.stdout.isatty() and width > shutil.get_terminal_size().columns:
        for name, state, age, attempt, *texts in rows:
            click.echo(f"{name}  {state}" + (f"  age {age}  attempt {attempt}" if age else ""))
            for heading, text in zip(ITEM_HEADINGS[-len(texts) :], texts, strict=True):
                if text:
                    click.echo(f"  {heading:<6}  {text}")
        return
    table = PlainTable(*ITEM_HEADINGS)
    for row in rows:
        table.add_row(*row)
    table.print()


def _document(path: str, listing: QueueListing, *, is_truncated: bool) -> dict[str, Any]:
    return {
        "path": path,
        "counts": listing.counts,
        "oldest_due_ms": listing.oldest_due_ms,
        "items": list(map(_item_document, listing.items)),
        "is_truncated": is_truncated,
    }


def _item_document(item: ListedItem) -> dict[str, Any]:
    info, start = item.info, item.info.data or b""
    if info.data_length > len(start):
        with suppress(UnicodeDecodeError):  # a text stays a text, although its last character may be cut
            start = codecs.getincrementaldecoder("utf-8")().decode(start).encode()
    data = data_document(start)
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
        "data_length": info.data_length,
        "is_hidden": info.is_hidden,
    }


def _choice_of_items(command: Callable[..., None]) -> Callable[..., None]:
    """Add the arguments and options that `retry` and `drop` share."""
    for decorator in (
        json_option,
        click.option("--force", is_flag=True, help="Also take held items away from their holders."),
        click.option("--dead", is_flag=True, help="Choose all dead letters."),
        click.argument("items", nargs=-1, metavar="[ITEM]…"),
        path_argument,
    ):  # fmt: skip
        command = decorator(command)
    return command


@queue.command()
@_choice_of_items
@cluster_options
def retry(cluster: ClusterOptions, *, path: str, items: Sequence[str], dead: bool, force: bool, as_json: bool) -> None:
    """Move dead letters or other items to the end of their queue. They are due at once, and have all attempts again.

    \b
        coord queue retry /jobs --dead
        coord queue retry /jobs item-100-0000000007
        coord queue retry /jobs/dead/item-100-0000000007

    An ITEM is the name or the path of an item. Exits with 1 if an item does not exist, or is held; the other items are
    still retried.
    """
    _settle(cluster, _choose(cluster, path, items, dead=dead), Settlement.TO_ITEMS, force=force, as_json=as_json)


@queue.command()
@_choice_of_items
@yes_option
@cluster_options
def drop(
    cluster: ClusterOptions, *, path: str, items: Sequence[str], dead: bool, force: bool, yes: bool, as_json: bool
) -> None:
    """Delete dead letters or other items. Asks for confirmation.

    \b
        coord queue drop /jobs --dead
        coord queue drop /jobs item-100-0000000007 --force

    An ITEM is the name or the path of an item. Exits with 1 if an item does not exist, or is held; the other items are
    still dropped.
    """
    require_terminal_or_yes(yes)
    choice = _choose(cluster, path, items, dead=dead)
    if choice.names and not yes:  # the user may take long to answer, so the session that deletes is opened afterwards
        what = _number_of(choice.names, "dead letter" if dead else "item")
        click.confirm(printable(f"Drop {what} of {choice.queue}?"), abort=True, err=True)
    _settle(cluster, choice, Settlement.CONSUME, force=force, as_json=as_json)


class _Choice(NamedTuple):
    """The items that a command changes."""

    queue: str
    names: list[str]

    only_dead: bool
    """Whether an item is skipped if it has left the dead letters since the choice."""


def _choose(cluster: ClusterOptions, path: str, items: Sequence[str], *, dead: bool) -> _Choice:
    """Return the items that the arguments name. Raises `Failure` if `path` is not a queue."""
    if (first := split_item(path)) is not None:
        path, items = first.queue, [first.name, *items]
    if bool(items) == dead:
        raise click.UsageError("either name the items, or pass --dead for all dead letters")
    named = list(dict.fromkeys(item_name(path, item) for item in items))

    async def read_names(client: Client) -> list[str]:
        listing = await read_queue(client, path, {})
        if not (dead and listing.counts["dead"]):
            return named
        return sorted(filter(is_item_name, await client.get_children(join(path, DEAD), in_pages=True)))

    return _Choice(path, cluster.read(read_names, is_list=True), dead)


def _settle(cluster: ClusterOptions, choice: _Choice, how: Settlement, *, force: bool, as_json: bool) -> None:
    """Retry or drop the items, and print the result. Raises `Failure` if an item is missing or held."""
    found, done = cluster.write(partial(_settle_all, choice=choice, how=how, force=force), is_list=True)
    settled = [name for name in choice.names if name in done]
    held = [name for name in choice.names if name in found and name not in done]
    missing = [name for name in choice.names if name not in found]
    holders = {name: found[name].holder for name in settled if found[name].claims}
    verb = "dropped" if how is Settlement.CONSUME else "retried"
    if as_json:
        document = {"path": choice.queue, verb: settled, "held": held, "missing": missing, "former_holders": holders}
        click.echo(json.dumps(document))
    else:
        click.echo(printable(f"{choice.queue}: {verb} {_number_of(settled, 'item')}"))
        for name, holder in holders.items():
            remedy = "restart that worker if its job hangs in a thread, which keeps running and keeps its locks"
            click.echo(printable(f"{name}: taken away from {holder or 'a worker without a name'}; {remedy}"))
    is_held = "a consumer holds the item; --force takes it away"
    has_changed = "another client has changed the item meanwhile; repeat the command"
    refusals = [f"{name}: {is_held if found[name].claims and not force else has_changed}" for name in held]
    if not choice.only_dead:
        history = f"coord history {shlex.quote(choice.queue)}"
        refusals += [f"{name}: no such item; `{history} {name}` shows whether it is done" for name in missing]
    if refusals:
        more = [f"and {count(len(refusals) - MAX_REFUSALS)} more"] if len(refusals) > MAX_REFUSALS else []
        raise Failure("\n".join(refusals[:MAX_REFUSALS] + more), ExitCode.NO)


async def _settle_all(
    client: Client, choice: _Choice, how: Settlement, *, force: bool
) -> tuple[dict[str, FoundItem], set[str]]:
    """Try once to settle each item. Return the items that exist, and the names of the settled items."""
    directories = [join(choice.queue, name) for name in ([DEAD] if choice.only_dead else [ITEMS, DEAD])]
    found: dict[str, FoundItem] = {}

    async def find(name: str) -> None:
        if (item := await find_item(client, directories, name)) is not None:
            found[name] = item

    await client.sync(choice.queue)
    await for_each(choice.names, find)
    allowed = [found[name] for name in choice.names if name in found and (force or not found[name].claims)]
    return found, {split(item.path)[1] for item in await settle_items(client, allowed, how)}


def _number_of(names: Sequence[str], noun: str) -> str:
    return f"{count(len(names))} {noun}{'' if len(names) == 1 else 's'}"
