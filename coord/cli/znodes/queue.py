"""`coord queue`: list the items of a queue, and retry or drop them."""

import codecs
import json
import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Any, Final, NamedTuple

import click

from coord.admin.queues import ItemState, QueueItem, QueueListing, find_item, read_queue, seize_item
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
from coord_protocol.errors import NoNode, NotEmpty
from coord_protocol.paths import join
from coord_protocol.printable import printable
from coord_protocol.queues import DEAD, ITEMS, Settlement, is_item_name

LISTED_BY_DEFAULT: Final = 1000  # items in each state
WAITING_BY_DEFAULT: Final = 10  # due and delayed items; more would scroll the held and dead items off the screen
MAX_SEIZURES: Final = 10  # attempts of --force for one item; an attempt fails if the item changes hands meanwhile
MAX_REFUSALS: Final = 10  # lines in the error message


@click.group()
def queue() -> None:
    """List the items of a queue, and retry or drop them.

    PATH is the path that the application passes to `client.queue`. `coord history PATH ITEM` shows an item's attempts.
    """


@queue.command(name="list")
@path_argument
@click.option(
    "-s", "--state", "states", type=click.Choice([state.value for state in ItemState]), multiple=True,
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
    that the item was taken. The table cuts long errors; --json has the whole error, and the data's first 200 bytes.

    The counts include all items. A line that begins with MORE says that the list leaves out items. With --json, see
    `is_truncated`.

    Exits with 1 if PATH is not a queue.
    """
    wanted = [state for state in ItemState if state in states or not states]
    limit = LISTED_BY_DEFAULT if most is None else most
    waiting_limit = WAITING_BY_DEFAULT if most is None and not states else limit
    listing = cluster.read(
        lambda client: read_queue(client, path, limit=limit, states=wanted, waiting_limit=waiting_limit), is_list=True
    )
    limits = {ItemState.DUE: waiting_limit, ItemState.DELAYED: waiting_limit}
    truncated = [state for state in wanted if listing.number_of(state) > limits.get(state, limit)]
    if as_json:
        click.echo(json.dumps(_document(path, listing, is_truncated=bool(truncated))))
        return
    click.echo(printable(f"{path}: {counts_line(listing)}"))
    if listing.items:
        table = PlainTable(*ITEM_HEADINGS)
        for item in listing.items:
            table.add_row(*item_cells(item))
        table.print()
    if any(item.is_hidden for item in listing.items):
        click.echo(f"HIDDEN: ACLs hide values of items; to see all, {AS_SUPERUSER}")
    listed = Counter(item.state for item in listing.items)
    for state in truncated:
        number = listing.number_of(state)
        left_out = f"{count(number - listed[state])} {state} items are left out"
        click.echo(f"MORE: {left_out}; --state {state} --max {number} lists all")


def _document(path: str, listing: QueueListing, *, is_truncated: bool) -> dict[str, Any]:
    return {
        "path": path,
        "counts": {state: listing.number_of(state) for state in ItemState},
        "oldest_due_ms": _ms(listing.oldest_due_age),
        "items": list(map(_item_document, listing.items)),
        "is_truncated": is_truncated,
    }


def _item_document(item: QueueItem) -> dict[str, Any]:
    start = item.data
    if item.data_length > len(start):
        with suppress(UnicodeDecodeError):  # a text stays a text, although its last character may be cut
            start = codecs.getincrementaldecoder("utf-8")().decode(start).encode()
    data = data_document(start)
    return {
        "name": item.name,
        "state": item.state,
        "age_ms": _ms(item.age),
        "attempt": item.attempt,
        "holder": item.holder or None,
        "held_ms": _ms(item.held_for),
        "due_in_ms": _ms(item.due_in),
        "error": item.error or None,
        "data_start": data["data"],  # not `data`, so that no script takes it for the whole
        "encoding": data["encoding"],
        "data_length": item.data_length,
        "is_hidden": item.is_hidden,
    }


def _ms(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


def _choice_of_items(command: Callable[..., None]) -> Callable[..., None]:
    """Add the arguments and options that `retry` and `drop` share."""
    for decorator in (
        json_option,
        click.option("--force", is_flag=True, help="Also take held items from their holders, and cancel the jobs."),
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
        listing = await read_queue(client, path, limit=0)
        if not (dead and listing.dead):
            return named
        return sorted(filter(is_item_name, await client.get_children(join(path, DEAD), in_pages=True)))

    return _Choice(path, cluster.read(read_names, is_list=True), dead)


def _settle(cluster: ClusterOptions, choice: _Choice, how: Settlement, *, force: bool, as_json: bool) -> None:
    """Retry or drop the items, and print the result. Raises `Failure` if an item is missing or held."""
    outcomes = cluster.write(partial(_settle_all, choice=choice, how=how, force=force), is_list=True)
    settled, held, missing = ([name for name, outcome in outcomes.items() if outcome is each] for each in _Outcome)
    verb = "dropped" if how is Settlement.CONSUME else "retried"
    if as_json:
        click.echo(json.dumps({"path": choice.queue, verb: settled, "held": held, "missing": missing}))
    else:
        click.echo(printable(f"{choice.queue}: {verb} {_number_of(settled, 'item')}"))
    refusals = [f"{name}: a consumer holds the item; --force takes it away, and cancels the job" for name in held]
    if not choice.only_dead:
        history = f"coord history {shlex.quote(choice.queue)}"
        refusals += [f"{name}: no such item; `{history} {name}` shows whether it is done" for name in missing]
    if refusals:
        more = [f"and {count(len(refusals) - MAX_REFUSALS)} more"] if len(refusals) > MAX_REFUSALS else []
        raise Failure("\n".join(refusals[:MAX_REFUSALS] + more), ExitCode.NO)


class _Outcome(Enum):
    SETTLED = auto()
    HELD = auto()
    MISSING = auto()


async def _settle_all(client: Client, choice: _Choice, how: Settlement, *, force: bool) -> dict[str, _Outcome]:
    source = client.queue(choice.queue).dead_letters if choice.only_dead else client.queue(choice.queue)
    settled = await (source.drop if how is Settlement.CONSUME else source.requeue)(choice.names)
    outcomes = dict.fromkeys(settled, _Outcome.SETTLED)
    directories = [join(choice.queue, name) for name in ([DEAD] if choice.only_dead else [ITEMS, DEAD])]
    for name in choice.names:
        if name not in outcomes:
            outcomes[name] = await _settle_skipped(client, directories, name, how, force=force)
    return outcomes


async def _settle_skipped(
    client: Client, directories: Sequence[str], name: str, how: Settlement, *, force: bool
) -> _Outcome:
    """Find out why the queue has skipped an item, and settle the item if it is free by now, or with `force`."""
    for _ in range(MAX_SEIZURES):
        if (item := await find_item(client, directories, name)) is None:
            return _Outcome.MISSING
        if item.claims and not force:
            break
        with suppress(NoNode, NotEmpty):
            await seize_item(client, item, how)
            return _Outcome.SETTLED
    return _Outcome.HELD


def _number_of(names: Sequence[str], noun: str) -> str:
    return f"{count(len(names))} {noun}{'' if len(names) == 1 else 's'}"
