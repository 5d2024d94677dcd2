"""Adapts an import to a subtree in which programs keep running, and have created parts of it again.

The sequence numbers of a new queue begin again, so the file's items are appended with new numbers. Recipes keep
their own state, such as an assignment.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from coord.admin.recognition import RecipeKind, recognize_persistent
from coord.cli.export_import.document import Content, tree_order
from coord.cli.export_import.reading import StoredZnode
from coord.cli.export_import.writing import creation, in_batches
from coord_client import Client, Create, Delete, EventType
from coord_protocol.errors import NodeExists, NoNode
from coord_protocol.paths import SEQUENCE_DIGITS, is_within, join, parent_of, split
from coord_protocol.queues import DEAD, ITEMS

MAX_ATTEMPTS: Final = 5
"""Attempts to write. An attempt fails if a program creates or deletes one of the znodes after the comparison."""

Item = list[tuple[str, Content]]
"""An item of a queue, followed by its descendants."""


class LivePlan(NamedTuple):
    """The parts of a file."""

    wanted: dict[str, Content]
    """Znodes that are imported as usual."""

    items: Sequence[Item] = ()


def plan_live(stored: Mapping[str, StoredZnode], wanted: Mapping[str, Content]) -> LivePlan:
    """Divide the file's znodes, given the znodes that exist."""
    usual: dict[str, Content] = {}
    items: list[Item] = []
    for path in sorted(wanted, key=tree_order):
        content = wanted[path]
        recipe = recognize_persistent(path, EventType.CREATED, content.data or b"")
        if items and is_within(path, items[-1][0][0]):
            items[-1].append((path, content))
        elif recipe and recipe.kind is RecipeKind.QUEUE and (parent := parent_of(path)) in usual:
            items.append([(path, content)])
            usual[parent] = usual[parent]._replace(next_sequence=None)
        else:
            usual[path] = content._replace(data=stored[path].data) if recipe and path in stored else content
    return LivePlan(usual, items)


async def append_items(client: Client, items: Sequence[Item]) -> None:
    """Add the items to their queues, in their order. A consumer may take an item before it has its descendants."""
    for batch in in_batches(client, items, lambda item: creation(client, *item[0]).size):
        numbered = await client.transaction(*(_numbering(*item[0]) for item in batch))
        for ((old, own), *descendants), result in zip(batch, map(str, numbered), strict=True):
            new = join(parent_of(old), split(result)[1])
            if new != result:
                await client.transaction(Delete(result), _create(new, own, sequence=False))
            for path, content in descendants:
                with suppress(NoNode, NodeExists):
                    await client.transaction(_create(f"{new}{path.removeprefix(old)}", content, sequence=False))


def _numbering(path: str, content: Content) -> Create:
    """Return the create that gives an item its new name.

    A dead letter needs a name that no later item gets. So an ephemeral znode, which is no item, takes a number of the
    queue's items.
    """
    directory, name = split(path[:-SEQUENCE_DIGITS])
    if split(directory)[1] == DEAD:
        return Create(join(join(parent_of(directory), ITEMS), name), sequence=True, ephemeral=True)
    return _create(join(directory, name), content, sequence=True)


def _create(path: str, content: Content, *, sequence: bool) -> Create:
    return Create(path, content.data or b"", acl=content.acl, sequence=sequence)
