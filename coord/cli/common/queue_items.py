"""The items of a queue as text, for `coord queue list` and `coord top`."""

from typing import Final

from coord.admin.queues import ListedItem, QueueListing
from coord.cli.common.formatting import count, duration
from coord.cli.common.shortening import CUT, truncate
from coord_protocol.default_flags import strip_default_flags

ITEM_HEADINGS: Final = ("name", "state", "age", "attempt", "holder", "error", "data")

MAX_ERROR_CHARACTERS: Final = 120
MAX_HOLDER_CHARACTERS: Final = 80  # the name of a pod has at most 63
MAX_DATA_CHARACTERS: Final = 60


def format_item_cells(item: ListedItem) -> tuple[str, ...]:
    r"""Return one cell for each of the `ITEM_HEADINGS`. Text that comes from clients is escaped and truncated.

    >>> from coord_protocol.queues import ItemInfo
    >>> info = ItemInfo("item-100-0000000007", 2, 90_000, 0, "w1", 75_000, "Oh\n", b"\xff", 1)
    >>> format_item_cells(ListedItem("held", info))
    ('item-100-0000000007', 'held for 1m15s', '1m30s', '2', 'w1', 'Oh\\n', '\\xff')
    """
    info = item.info
    has_metadata = bool(info.age_ms or info.attempts)
    if info.is_hidden and not has_metadata:
        return info.name, item.state, "", "", "", "", "(hidden by its ACL)"

    data_start = info.data or b""
    data = strip_default_flags(data_start).decode(errors="backslashreplace")
    if info.data_length > len(data_start):
        data += CUT
    return (
        info.name,
        _format_state(item),
        duration(info.age_ms / 1000),
        str(info.attempts),
        truncate(info.holder, MAX_HOLDER_CHARACTERS),
        truncate(info.error, MAX_ERROR_CHARACTERS),
        truncate(data, MAX_DATA_CHARACTERS),
    )


def _format_state(item: ListedItem) -> str:
    if item.is_held:
        held_for = f"held for {duration(item.info.held_ms / 1000)}"
        return f"dead, {held_for}" if item.state == "dead" else held_for
    if item.info.delay_ms:
        return f"{item.state}, due in {duration(item.info.delay_ms / 1000)}"
    return item.state


def format_item_counts(listing: QueueListing) -> str:
    """Return the numbers of a queue's items in each state.

    >>> format_item_counts(QueueListing({"held": 2, "dead": 3, "delayed": 0, "due": 1200}, 75_000, []))
    '2 held, 3 dead, 0 delayed, 1,200 due (the oldest for 1m15s)'
    """
    line = ", ".join(f"{count(number)} {state}" for state, number in listing.counts.items())
    if listing.oldest_due_ms is not None:
        line += f" (the oldest for {duration(listing.oldest_due_ms / 1000)})"
    return line
