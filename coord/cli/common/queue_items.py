"""The items of a queue as text, for `coord queue list` and `coord top`."""

from typing import Final

from coord.admin.queues import ItemState, QueueItem, QueueListing
from coord.cli.common.formatting import count, duration, shortened
from coord_protocol.printable import printable

ITEM_HEADINGS: Final = ("name", "state", "age", "attempt", "holder", "error", "data")

MAX_ERROR_CHARACTERS: Final = 120
MAX_HOLDER_CHARACTERS: Final = 80  # the name of a pod has at most 63
MAX_DATA_CHARACTERS: Final = 60


def item_cells(item: QueueItem) -> tuple[str, ...]:
    r"""Return one cell for each of the `ITEM_HEADINGS`. The texts of clients are escaped and cut.

    >>> item_cells(QueueItem("item-100-0000000007", ItemState.HELD, 90, 2, "w1", 75, None, "OSError\n", b"\xff", 1))
    ('item-100-0000000007', 'held for 1m15s', '1m30s', '2', 'w1', 'OSError\\n', '\\xff')
    """
    if item.is_hidden and not (item.age or item.attempt):
        return item.name, item.state, "", "", "", "", "(hidden by its ACL)"
    state: str = item.state
    if item.held_for is not None:
        state = f"{'dead, ' if item.state is ItemState.DEAD else ''}held for {duration(item.held_for)}"
    elif item.due_in is not None:
        state += f", due in {duration(item.due_in)}"
    data = item.data.decode(errors="backslashreplace") + ("…" if item.data_length > len(item.data) else "")
    return (
        item.name,
        state,
        duration(item.age),
        str(item.attempt),
        shortened(printable(item.holder), MAX_HOLDER_CHARACTERS),
        shortened(printable(item.error), MAX_ERROR_CHARACTERS),
        shortened(printable(data), MAX_DATA_CHARACTERS),
    )


def counts_line(listing: QueueListing) -> str:
    """Return the numbers of a queue's items in each state.

    >>> counts_line(QueueListing(1200, 0, 2, 3, 75.0, []))
    '2 held, 3 dead, 0 delayed, 1,200 due (the oldest for 1m15s)'
    """
    oldest = "" if listing.oldest_due_age is None else f" (the oldest for {duration(listing.oldest_due_age)})"
    return ", ".join(f"{count(listing.number_of(state))} {state}" for state in ItemState) + oldest
