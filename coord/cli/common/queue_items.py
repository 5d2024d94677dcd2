"""The items of a queue as text, for `coord queue list` and `coord top`."""

from typing import Final

from coord.admin.queues import ListedItem, QueueListing
from coord.cli.common.formatting import count, duration
from coord.cli.common.shortening import CUT, truncate

ITEM_HEADINGS: Final = ("name", "state", "age", "attempt", "holder", "error", "data")

MAX_ERROR_CHARACTERS: Final = 120
MAX_HOLDER_CHARACTERS: Final = 80  # the name of a pod has at most 63
MAX_DATA_CHARACTERS: Final = 60


def item_cells(item: ListedItem) -> tuple[str, ...]:
    r"""Return one cell for each of the `ITEM_HEADINGS`. The texts of clients are escaped and cut.

    >>> from coord_protocol.queues import ItemInfo
    >>> item_cells(ListedItem("held", ItemInfo("item-100-0000000007", 2, 90_000, 0, "w1", 75_000, "Oh\n", b"\xff", 1)))
    ('item-100-0000000007', 'held for 1m15s', '1m30s', '2', 'w1', 'Oh\\n', '\\xff')
    """
    info, start = item.info, item.info.data or b""
    if info.is_hidden and not (info.age_ms or info.attempts):
        return info.name, item.state, "", "", "", "", "(hidden by its ACL)"
    state: str = item.state
    if item.is_held:
        state = f"{'dead, ' if state == 'dead' else ''}held for {duration(info.held_ms / 1000)}"
    elif info.delay_ms:
        state += f", due in {duration(info.delay_ms / 1000)}"
    data = start.decode(errors="backslashreplace") + (CUT if info.data_length > len(start) else "")
    return (
        info.name,
        state,
        duration(info.age_ms / 1000),
        str(info.attempts),
        truncate(info.holder, MAX_HOLDER_CHARACTERS),
        truncate(info.error, MAX_ERROR_CHARACTERS),
        truncate(data, MAX_DATA_CHARACTERS),
    )


def counts_line(listing: QueueListing) -> str:
    """Return the numbers of a queue's items in each state.

    >>> counts_line(QueueListing({"held": 2, "dead": 3, "delayed": 0, "due": 1200}, 75_000, []))
    '2 held, 3 dead, 0 delayed, 1,200 due (the oldest for 1m15s)'
    """
    oldest = "" if listing.oldest_due_ms is None else f" (the oldest for {duration(listing.oldest_due_ms / 1000)})"
    return ", ".join(f"{count(number)} {state}" for state, number in listing.counts.items()) + oldest
