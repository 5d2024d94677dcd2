"""Tells what has happened to the items of queues, from the changes of their znodes. No I/O.

The history has no record of a settlement. The changes that one transaction makes to one item show what it was:

    claim            item            error      event
                     created                    added
    created                                     taken
    released                         created    failed
    released                                    given back
    released         deleted                    done
                     deleted                    dropped
    (any)            moved           (any)      dead, or retried
    ends otherwise   (any)           (any)      lost, before any other event
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from typing import NamedTuple

from coord.admin.history.results import PastChange
from coord.admin.recognition import ItemId, split_item
from coord_protocol.extensions import DeletionReason
from coord_protocol.paths import parent_of, split
from coord_protocol.queues import CLAIM_PREFIX, DEAD, ERROR
from coord_protocol.records import EventType


class ItemEventKind(StrEnum):
    """What has happened to an item. The values are the words that users see."""

    ADDED = "added"
    TAKEN = "taken"
    DONE = "done"
    FAILED = "failed"

    GIVEN_BACK = "given back"
    """The holder has returned the item without an error, for example in a planned stop."""

    LOST = "lost"
    """The claim has ended against the will of its holder, or with the holder's session."""

    DEAD = "dead"
    RETRIED = "retried"
    DROPPED = "dropped"


class ItemEvent(NamedTuple):
    """One event in the life of an item."""

    kind: ItemEventKind
    item: ItemId

    change: PastChange
    """One of the event's changes. For a loss, it is the deletion of the claim, with the reason."""

    ended_claim: str = ""
    """Path of the claim that the event's transaction has deleted; "" if the item was not held."""

    error: str = ""
    """The item's error, for FAILED and DEAD."""


def item_events(transaction: Iterable[PastChange]) -> Iterator[ItemEvent]:
    """Yield the events in the changes of one zxid. The changes must include both directories of each queue."""
    by_item: defaultdict[ItemId, dict[tuple[str, EventType], PastChange]] = defaultdict(dict)
    for change in transaction:
        if item := split_item(change.path):
            by_item[item]["", change.type] = change
        elif item := split_item(parent_of(change.path)):
            name = split(change.path)[1]
            is_claim = name.startswith(CLAIM_PREFIX) and change.owner is not None
            by_item[item][CLAIM_PREFIX if is_claim else name, change.type] = change
    for item, changes in by_item.items():
        yield from _events_of(item, changes)


def _events_of(item: ItemId, changes: Mapping[tuple[str, EventType], PastChange]) -> Iterator[ItemEvent]:
    """`changes`: by the type, and by the name of the item's child, which is "" for the item itself."""
    created, deleted = changes.get(("", EventType.CREATED)), changes.get(("", EventType.DELETED))
    end, failure = changes.get((CLAIM_PREFIX, EventType.DELETED)), changes.get((ERROR, EventType.CREATED))
    claim = end.path if end else ""
    error = (failure.new.data or b"").decode(errors="replace") if failure and failure.new else ""
    if end and end.reason is DeletionReason.RELEASED and (CLAIM_PREFIX, EventType.DATA_CHANGED) in changes:
        end = end._replace(reason=DeletionReason.TIMED_OUT)  # see `loss_mark`
    release = end if end and end.reason is DeletionReason.RELEASED else None
    if end and not release:
        yield ItemEvent(ItemEventKind.LOST, item, end, claim)
    if created and not deleted:
        yield ItemEvent(ItemEventKind.ADDED, item, created)
    elif created and split(parent_of(created.path))[1] == DEAD:
        yield ItemEvent(ItemEventKind.DEAD, item, created, claim, error)
    elif created:
        yield ItemEvent(ItemEventKind.RETRIED, item, created, claim)
    elif deleted:
        yield ItemEvent(ItemEventKind.DONE if release else ItemEventKind.DROPPED, item, deleted, claim)
    elif release:
        yield ItemEvent(ItemEventKind.FAILED if failure else ItemEventKind.GIVEN_BACK, item, release, claim, error)
    if taken := changes.get((CLAIM_PREFIX, EventType.CREATED)):
        yield ItemEvent(ItemEventKind.TAKEN, item, taken)
