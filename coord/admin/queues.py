"""List the items of a queue (`coord_protocol.queues`), and retry or drop items.

A long list is read in pages, one state after the other, so it may miss an item whose state changes during the call.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, Literal, NamedTuple, get_args

from coord_client import Client, Delete
from coord_client._operations.transaction import Extension, commit
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client.recipes.queue._claims import SETTLE_BATCH_SIZE, build_settlement
from coord_client.recipes.queue._retries import SettleDecision
from coord_protocol.errors import NoAuth, NoNode, NotEmpty
from coord_protocol.paths import join, split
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
_NO_ITEMS: Final = ListItemsResponse(
    due=0, delayed=0, held=0, children=0, longest_due_ms=0, items=[], last=_START, has_more=False
)


Section = Literal["held", "dead", "delayed", "due"]
"""The state of an item as an operator sees it. A dead letter is "dead" even while a consumer holds it."""

SECTIONS: Final[tuple[Section, ...]] = get_args(Section)
"""The order of the states in a list: those that may need attention come first."""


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

    Raises `NoNode` if `path` is not a queue, and `NoAuth` if the client may not list one of the queue's directories.
    """
    # An empty page of a directory still has the counts of its items.
    queued = await _read_page(client, join(path, ITEMS), ListedState.HELD, _START, limit=0)
    dead = await _read_page(client, join(path, DEAD), ListedState.HELD, _START, limit=0)
    if not _is_directory(queued) and not _is_directory(dead):
        raise await _build_no_queue_error(client, path)
    queued = queued or _NO_ITEMS
    dead = dead or _NO_ITEMS

    # The section "dead" is a whole directory. Each other section is one state within the items directory.
    counts: dict[Section, int] = {}
    items: dict[str, ListedItem] = {}
    for section in SECTIONS:
        if section == "dead":
            directory = join(path, DEAD)
            state_counts = {state: _count_items(dead, state) for state in ListedState}
        else:
            directory = join(path, ITEMS)
            state = ListedState[section.upper()]
            state_counts = {state: _count_items(queued, state)}
        counts[section] = sum(state_counts.values())
        for info in await _read_section(client, directory, state_counts, limits.get(section, 0)):
            # An item that changes its state during the call can be read twice, but is listed once.
            items.setdefault(info.name, ListedItem(section, info))

    oldest_due_ms = queued.longest_due_ms if queued.due else None
    return QueueListing(counts, oldest_due_ms, list(items.values()))


async def _read_section(
    client: Client, directory: str, state_counts: Mapping[ListedState, int], limit: int
) -> list[ItemInfo]:
    """Read up to `limit` items of a directory, going through the states of `state_counts` in order."""
    items: list[ItemInfo] = []
    for state, count in state_counts.items():
        # The count is a limit too, because the list could otherwise follow a producer for ever.
        max_items = min(limit - len(items), count)
        items += await _read_items(client, directory, state, max_items)
    return items


def _count_items(page: ListItemsResponse, state: ListedState) -> int:
    counts = {ListedState.HELD: page.held, ListedState.DUE: page.due, ListedState.DELAYED: page.delayed}
    return counts[state]


def _is_directory(page: ListItemsResponse | None) -> bool:
    """Return whether a znode can be a directory of items. Applications may have other znodes with the name `items`."""
    if page is None:
        return False
    return not page.children or any(_count_items(page, state) for state in ListedState)


async def _build_no_queue_error(client: Client, path: str) -> NoNode:
    if await client.exists(path) is None:
        return NoNode(path)
    parent, name = split(path)
    remedy = f"name the queue {parent}" if name in (ITEMS, DEAD) else "name the path of `client.queue`"
    return NoNode(path, summary=f"is not a queue, or has never had an item; {remedy}")


async def _read_items(client: Client, directory: str, state: ListedState, limit: int) -> list[ItemInfo]:
    found: list[ItemInfo] = []
    after = _START
    while len(found) < limit:
        page = await _read_page(client, directory, state, after, limit - len(found))
        if page is None:
            break
        found += page.items
        after = page.last
        if not page.has_more or not page.items:
            break
    return found


async def _read_page(
    client: Client, directory: str, state: ListedState, after: ItemPosition, limit: int
) -> ListItemsResponse | None:
    """Read one page of items. Returns None if the directory does not exist."""
    server_path = client.session.chroot.to_server(directory)
    body = ListItemsRequest(server_path, state, after, limit).encode()
    try:
        answer = await client.session.call_extension(Request(OpCode.LIST_ITEMS, body, server_path, is_repeatable=True))
    except NoNode:
        return None
    return ListItemsResponse.decode(answer.frame, ANSWER_OFFSET)


class FoundItem(NamedTuple):
    """The path of an item, and the znodes that keep consumers from taking it."""

    path: str

    claims: list[str]
    """Paths of the item's claim, and of the children that a client has created by hand."""

    holder: str
    """Name of the client that holds the item; "" if the item is free, or if the name is unknown."""


async def find_item(client: Client, directories: Sequence[str], name: str) -> FoundItem | None:
    """Return the item with this name in the first directory that has it, or None."""
    for directory in directories:
        path = join(directory, name)
        try:
            children = await client.get_children(path)
        except NoNode:
            continue

        claims = [join(path, child) for child in children if child != ERROR]
        holder = ""
        if claims:
            with suppress(NoNode, NoAuth):
                claim = await client.get(claims[0])
                holder = claim.data.decode(errors="replace")[:MAX_TEXT_LENGTH]
        return FoundItem(path, claims, holder)
    return None


async def settle_items(client: Client, items: Sequence[FoundItem], how: Settlement, settled: list[str]) -> None:
    """Move or delete the items in their order, each in one transaction with the deletion of its claim.

    The names of the settled items are appended to `settled`, even if a later transaction fails. An item that has
    changed since it was found is skipped.
    """
    for start in range(0, len(items), SETTLE_BATCH_SIZE):
        batch = list(items[start : start + SETTLE_BATCH_SIZE])
        while batch:
            steps = [(item, op) for item in batch for op in _build_operations(item, how)]
            try:
                await commit(client.session, client.default_acl, [op for _, op in steps])
            except (NoNode, NotEmpty) as error:
                if error.op_index is None:
                    raise
                # One changed item fails the whole transaction, so retry the batch without it.
                changed_item, _ = steps[error.op_index]
                batch.remove(changed_item)
            else:
                settled += [split(item.path)[1] for item in batch]
                break


def _build_operations(item: FoundItem, how: Settlement) -> list[Delete | Extension]:
    return [*map(Delete, item.claims), build_settlement(item.path, SettleDecision(how))]
