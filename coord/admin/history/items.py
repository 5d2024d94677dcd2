"""Reconstruct what happened to the items of a queue from the changes of their znodes. No I/O.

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
from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from coord.admin.history.results import PastChange
from coord.admin.recognition import ItemId, split_item
from coord_protocol.extensions.history import DeletionReason
from coord_protocol.paths import parent_of, split
from coord_protocol.queues import CLAIM_PREFIX, DEAD, ERROR
from coord_protocol.records import EventType

_ITEM_ITSELF: Final = ""
"""Stands in for the name of a child where a change concerns the item's own znode."""

_ItemChanges = dict[tuple[str, EventType], PastChange]
"""One transaction's changes to one item, by child name and type. All claims have the name `CLAIM_PREFIX`."""


class ItemEventKind(StrEnum):
    """What has happened to an item. The values are the words that users see."""

    ADDED = "added"
    TAKEN = "taken"
    DONE = "done"
    FAILED = "failed"

    GIVEN_BACK = "given back"
    """The holder has returned the item without an error, for example during a graceful shutdown."""

    LOST = "lost"
    """The claim ended without the holder releasing it, for example with the holder's session."""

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


def find_item_events(transaction: Iterable[PastChange]) -> Iterator[ItemEvent]:
    """Yield the events in the changes of one zxid. The changes must include both directories of each queue."""
    by_item: defaultdict[ItemId, _ItemChanges] = defaultdict(dict)
    for change in transaction:
        if item := split_item(change.path):
            by_item[item][_ITEM_ITSELF, change.type] = change
        elif item := split_item(parent_of(change.path)):
            _, name = split(change.path)
            if name.startswith(CLAIM_PREFIX) and change.owner is not None:
                name = CLAIM_PREFIX
            by_item[item][name, change.type] = change

    for item, changes in by_item.items():
        yield from _classify_changes(item, changes)


def _classify_changes(item: ItemId, changes: _ItemChanges) -> Iterator[ItemEvent]:
    """Yield the events of one item, following the table in the module's docstring."""
    item_creation = changes.get((_ITEM_ITSELF, EventType.CREATED))
    item_deletion = changes.get((_ITEM_ITSELF, EventType.DELETED))
    error_creation = changes.get((ERROR, EventType.CREATED))
    claim_deletion = _find_claim_deletion(changes)

    claim = claim_deletion.path if claim_deletion else ""
    error = ""
    if error_creation and error_creation.new and error_creation.new.data:
        error = error_creation.new.data.decode(errors="replace")

    # A claim that ended without a release is an event of its own.
    release = None
    if claim_deletion and claim_deletion.reason is DeletionReason.RELEASED:
        release = claim_deletion
    elif claim_deletion:
        yield ItemEvent(ItemEventKind.LOST, item, claim_deletion, claim)

    # At most one event describes what happened to the item itself.
    if item_creation and item_deletion:  # the item was moved
        _, directory_name = split(parent_of(item_creation.path))
        if directory_name == DEAD:
            yield ItemEvent(ItemEventKind.DEAD, item, item_creation, claim, error)
        else:
            yield ItemEvent(ItemEventKind.RETRIED, item, item_creation, claim)
    elif item_creation:
        yield ItemEvent(ItemEventKind.ADDED, item, item_creation)
    elif item_deletion:
        kind = ItemEventKind.DONE if release else ItemEventKind.DROPPED
        yield ItemEvent(kind, item, item_deletion, claim)
    elif release:
        kind = ItemEventKind.FAILED if error_creation else ItemEventKind.GIVEN_BACK
        yield ItemEvent(kind, item, release, claim, error)

    if claim_creation := changes.get((CLAIM_PREFIX, EventType.CREATED)):
        yield ItemEvent(ItemEventKind.TAKEN, item, claim_creation)


def _find_claim_deletion(changes: _ItemChanges) -> PastChange | None:
    """Return the deletion of the item's claim. A claim that was written to as it was released has timed out."""
    deletion = changes.get((CLAIM_PREFIX, EventType.DELETED))
    is_marked_as_lost = (CLAIM_PREFIX, EventType.DATA_CHANGED) in changes  # see `loss_note`
    if deletion and deletion.reason is DeletionReason.RELEASED and is_marked_as_lost:
        return deletion._replace(reason=DeletionReason.TIMED_OUT)
    return deletion
