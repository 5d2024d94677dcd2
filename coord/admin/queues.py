"""List the items of a queue (`coord_protocol.queues`), and take an item away from its holder.

A long list is read in pages, one state after the other. So it may lack an item whose state changes during the call.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final, NamedTuple

from coord_client import Client, Delete
from coord_client._operations.transaction import commit
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client.recipes.queue._claims import settlement
from coord_client.recipes.queue._retries import Verdict
from coord_protocol.errors import NoNode
from coord_protocol.paths import join, parent_of, split
from coord_protocol.queues import (
    DEAD,
    ERROR,
    ITEMS,
    ItemInfo,
    ItemPosition,
    ListedState,
    ListItemsRequest,
    ListItemsResponse,
    Settlement,
)
from coord_protocol.requests import OpCode

_START: Final = ItemPosition(0, 0, 0, "")
_NO_ITEMS: Final = ListItemsResponse(0, 0, 0, 0, 0, [], _START, has_more=False)


class ItemState(StrEnum):
    """State of an item. A list has the states in this order, so that trouble comes first."""

    HELD = "held"

    DEAD = "dead"
    """The item is a dead letter. A consumer of dead letters may hold it."""

    DELAYED = "delayed"
    DUE = "due"


class QueueItem(NamedTuple):
    """One item in a list. Times are in seconds."""

    name: str
    state: ItemState

    age: float
    """Time since the item was added, retried by an operator, or moved to the dead letters."""

    attempt: int
    """Number of times that the item was taken."""

    holder: str
    """Name of the client that holds the item; "" if the item is free."""

    held_for: float | None
    """Time since the holder has taken the item; None if the item is free."""

    due_in: float | None
    """Time until a delayed item is due; None for other items."""

    error: str
    """Error of the latest failed attempt; "" if no attempt had an error."""

    data: bytes
    """Start of the item's data."""

    data_length: int = 0
    """Length of the whole data in bytes."""

    is_hidden: bool = False
    """Whether ACLs hide some of the values. These values are 0 or empty."""


class QueueListing(NamedTuple):
    """The exact numbers of a queue's items in each state, and some of the items."""

    due: int
    delayed: int
    held: int
    dead: int

    oldest_due_age: float | None
    """Seconds for which the oldest of the due items has been due; None if no item is due."""

    items: list[QueueItem]
    """Held items begin with the oldest claim. Other items are in the order in which consumers would take them."""

    def number_of(self, state: ItemState) -> int:
        """Return the number of all items in a state, whether they are listed or not."""
        return {ItemState.HELD: self.held, ItemState.DEAD: self.dead, ItemState.DELAYED: self.delayed}.get(
            state, self.due
        )


async def read_queue(
    client: Client,
    path: str,
    *,
    limit: int,
    states: Collection[ItemState] = tuple(ItemState),
    waiting_limit: int | None = None,
) -> QueueListing:
    """Count the items of the queue `path`, and list up to `limit` items in each of the `states`.

    `waiting_limit` replaces `limit` for due and delayed items. With a limit of 0, the call sends two requests.

    Raises `NoNode` if `path` is no queue, and `NoAuth` if the client may not list one of the queue's directories.
    """
    queued, dead = [await _read_page(client, join(path, name), ListedState.HELD, _START, 0) for name in (ITEMS, DEAD)]
    if not _is_directory(queued) and not _is_directory(dead):
        raise await _no_queue(client, path)
    queued, dead, items = queued or _NO_ITEMS, dead or _NO_ITEMS, dict[str, QueueItem]()
    waiting_limit = limit if waiting_limit is None else waiting_limit
    for state, directory, counts, listed_states, most in (
        (ItemState.HELD, ITEMS, queued, [ListedState.HELD], limit),
        (ItemState.DEAD, DEAD, dead, list(ListedState), limit),
        (ItemState.DELAYED, ITEMS, queued, [ListedState.DELAYED], waiting_limit),
        (ItemState.DUE, ITEMS, queued, [ListedState.DUE], waiting_limit),
    ):
        room = most if state in states else 0
        for listed in listed_states:
            # The count is a limit too, because the list could otherwise follow a producer for ever.
            for info in await _read_items(client, join(path, directory), listed, min(room, _count(counts, listed))):
                items.setdefault(info.name, _item_of(info, state, listed))
                room -= 1
    oldest_due_age = queued.longest_due_ms / 1000 if queued.due else None
    dead_letters = dead.due + dead.delayed + dead.held
    return QueueListing(queued.due, queued.delayed, queued.held, dead_letters, oldest_due_age, list(items.values()))


def _count(page: ListItemsResponse, state: ListedState) -> int:
    return {ListedState.HELD: page.held, ListedState.DUE: page.due, ListedState.DELAYED: page.delayed}[state]


def _is_directory(page: ListItemsResponse | None) -> bool:
    """Return whether a znode can be a directory of items. Applications may have other znodes with the name `items`."""
    return page is not None and (not page.children or any(_count(page, state) for state in ListedState))


async def _no_queue(client: Client, path: str) -> NoNode:
    if await client.exists(path) is None:
        return NoNode(path)
    remedy = (
        f"name the queue {parent_of(path)}" if split(path)[1] in (ITEMS, DEAD) else "name the path of `client.queue`"
    )
    return NoNode(path, summary=f"is not a queue, or has never had an item; {remedy}")


async def _read_items(client: Client, directory: str, state: ListedState, limit: int) -> list[ItemInfo]:
    found, after = list[ItemInfo](), _START
    while len(found) < limit and (page := await _read_page(client, directory, state, after, limit - len(found))):
        found += page.items
        after = page.last
        if not page.has_more or not page.items:
            break
    return found


async def _read_page(
    client: Client, directory: str, state: ListedState, after: ItemPosition, limit: int
) -> ListItemsResponse | None:
    """Return None if the directory does not exist."""
    full = client.session.chroot.to_server(directory)
    body = ListItemsRequest(full, state, after, limit).encode()
    try:
        answer = await client.session.call_extension(Request(OpCode.LIST_ITEMS, body, full, is_repeatable=True))
    except NoNode:
        return None
    return ListItemsResponse.decode(answer.frame, ANSWER_OFFSET)


def _item_of(info: ItemInfo, state: ItemState, listed: ListedState) -> QueueItem:
    return QueueItem(
        info.name,
        state,
        info.age_ms / 1000,
        info.attempts,
        info.holder,
        info.held_ms / 1000 if listed is ListedState.HELD else None,
        info.delay_ms / 1000 if listed is ListedState.DELAYED else None,
        info.error,
        info.data or b"",
        info.data_length,
        info.is_hidden,
    )


class FoundItem(NamedTuple):
    """The place of an item, and the znodes that keep consumers from taking it."""

    path: str

    claims: list[str]
    """Paths of the item's claim, and of the children that a client has created by hand."""


async def find_item(client: Client, directories: Sequence[str], name: str) -> FoundItem | None:
    """Return the item with this name in the first directory that has it, or None."""
    for path in (join(directory, name) for directory in directories):
        with suppress(NoNode):
            return FoundItem(path, [join(path, child) for child in await client.get_children(path) if child != ERROR])
    return None


async def seize_item(client: Client, item: FoundItem, how: Settlement) -> None:
    """Delete the claim of an item, and move or delete the item, in one transaction. The holder's job is cancelled.

    Raises `NoNode` or `NotEmpty` if the item has changed since it was found.
    """
    await commit(client.session, client.default_acl, [*map(Delete, item.claims), settlement(item.path, Verdict(how))])
