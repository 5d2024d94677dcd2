"""List the items of a queue (`coord_protocol.queues`), and retry or drop items.

A long list is read in pages, one state after the other. So it may lack an item whose state changes during the call.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, Literal, NamedTuple, get_args

from coord_client import Client, Delete
from coord_client._operations.transaction import Extension, commit
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client.recipes.queue._claims import SETTLED_AT_ONCE, settlement
from coord_client.recipes.queue._retries import Verdict
from coord_protocol.errors import NoAuth, NoNode, NotEmpty
from coord_protocol.paths import join, parent_of, split
from coord_protocol.queues import (
    DEAD,
    ERROR,
    ITEMS,
    MAX_TEXT_LENGTH,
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


Section = Literal["held", "dead", "delayed", "due"]
"""The state of an item as an operator sees it. A dead letter is "dead" even while a consumer holds it."""

SECTIONS: Final[tuple[Section, ...]] = get_args(Section)
"""The order of a list, in which trouble comes first."""


class ListedItem(NamedTuple):
    """One item in a list."""

    state: Section
    info: ItemInfo

    @property
    def is_held(self) -> bool:
        """Whether a consumer holds the item, which may be a dead letter."""
        return self.state == "held" or bool(self.info.holder or self.info.held_ms)


class QueueListing(NamedTuple):
    """The exact numbers of a queue's items in each state, and some of the items."""

    counts: dict[Section, int]

    oldest_due_ms: int | None
    """Time for which the oldest of the due items has been due; None if no item is due."""

    items: list[ListedItem]
    """Held items begin with the oldest claim. Other items are in the order in which consumers would take them."""


async def read_queue(client: Client, path: str, limits: Mapping[Section, int]) -> QueueListing:
    """Count the items of the queue `path`, and list the items of each state in `limits`, up to the state's limit.

    With empty `limits`, the call sends two requests.

    Raises `NoNode` if `path` is no queue, and `NoAuth` if the client may not list one of the queue's directories.
    """
    queued, dead = [await _read_page(client, join(path, name), ListedState.HELD, _START, 0) for name in (ITEMS, DEAD)]
    if not _is_directory(queued) and not _is_directory(dead):
        raise await _no_queue(client, path)
    queued, dead = queued or _NO_ITEMS, dead or _NO_ITEMS
    counts, items = dict[Section, int](), dict[str, ListedItem]()
    for state in SECTIONS:
        directory, page = (DEAD, dead) if state == "dead" else (ITEMS, queued)
        listed_states = list(ListedState) if state == "dead" else [ListedState[state.upper()]]
        counts[state], room = sum(_count(page, listed) for listed in listed_states), limits.get(state, 0)
        for listed in listed_states:
            # The count is a limit too, because the list could otherwise follow a producer for ever.
            for info in await _read_items(client, join(path, directory), listed, min(room, _count(page, listed))):
                items.setdefault(info.name, ListedItem(state, info))
                room -= 1
    return QueueListing(counts, queued.longest_due_ms if queued.due else None, list(items.values()))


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


class FoundItem(NamedTuple):
    """The place of an item, and the znodes that keep consumers from taking it."""

    path: str

    claims: list[str]
    """Paths of the item's claim, and of the children that a client has created by hand."""

    holder: str
    """Name of the client that holds the item; "" if the item is free, or if the name is unknown."""


async def find_item(client: Client, directories: Sequence[str], name: str) -> FoundItem | None:
    """Return the item with this name in the first directory that has it, or None."""
    for path in (join(directory, name) for directory in directories):
        with suppress(NoNode):
            claims = [join(path, child) for child in await client.get_children(path) if child != ERROR]
            holder = b""
            with suppress(NoNode, NoAuth):
                holder = (await client.get(claims[0])).data if claims else b""
            return FoundItem(path, claims, holder.decode(errors="replace")[:MAX_TEXT_LENGTH])
    return None


async def settle_items(client: Client, items: Sequence[FoundItem], how: Settlement) -> list[FoundItem]:
    """Move or delete the items in their order, each in one transaction with the deletion of its claim.

    Return the settled items. An item that has changed since it was found is skipped.
    """
    settled = []
    for start in range(0, len(items), SETTLED_AT_ONCE):
        batch = list(items[start : start + SETTLED_AT_ONCE])
        while batch:
            steps = [(item, op) for item in batch for op in _operations_for(item, how)]
            try:
                await commit(client.session, client.default_acl, [op for _, op in steps])
            except (NoNode, NotEmpty) as error:
                if error.op_index is None:
                    raise
                batch.remove(steps[error.op_index][0])
            else:
                settled += batch
                break
    return settled


def _operations_for(item: FoundItem, how: Settlement) -> list[Delete | Extension]:
    return [*map(Delete, item.claims), settlement(item.path, Verdict(how))]
