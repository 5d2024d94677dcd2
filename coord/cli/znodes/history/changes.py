"""Find the rare changes and the removals among the changes of a subtree. Changes come newest first. No I/O."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Final

from coord.admin import DeletionReason, PastChange
from coord.admin.recognition import split_item
from coord_client import EventType
from coord_protocol.paths import is_within, join, parent_of

MAX_CHANGES: Final = 10
"""A znode with more changes than this is *busy*: its changes are counted instead of listed."""

MAX_CHANGED_CHILDREN: Final = 20
"""A directory with more changed children than this is *busy*: the changes below it are counted instead of listed."""

REMOVAL_PAUSE: Final = timedelta(seconds=10)
"""Longest time between two deletions that belong to one removal."""


def has_data(change: PastChange) -> bool:
    """Return whether a znode has data before or after a change."""
    return any(version.stat.data_length for version in (change.old, change.new) if version)


def is_empty_expiry(change: PastChange) -> bool:
    """Return whether the cluster has deleted an empty znode, such as the directory of an unused lock."""
    return change.owner is None and change.reason is DeletionReason.EXPIRED and not has_data(change)


def is_empty_creation(change: PastChange) -> bool:
    """Return whether a change creates a persistent znode without data, as recipes do for their directories."""
    return change.owner is None and change.type is EventType.CREATED and not has_data(change)


@dataclass(slots=True)
class ChangedZnode:
    """A znode that has changed, or that has a changed descendant."""

    path: str
    own_count: int = 0
    count_below: int = 0

    changes: list[PastChange] = field(default_factory=list)
    """The znode's own changes, the newest first; empty if the znode is busy."""

    children: dict[str, ChangedZnode] = field(default_factory=dict)
    """Children by their names; empty if the directory is busy."""

    is_busy_directory: bool = False

    @property
    def is_busy(self) -> bool:
        return self.own_count > MAX_CHANGES


class ChangeTree:
    """The changes below `root`. Those of busy znodes and busy directories are only counted.

    `root` is never a busy directory, so that the user can look into a busy directory by naming it.
    """

    def __init__(self, root: str) -> None:
        self._root = ChangedZnode(root)

    def add(self, change: PastChange) -> None:
        """Keep or count the next older change."""
        # Walk down to the changed znode, counting the change at each ancestor. Stop at a busy directory.
        znode = self._root
        for name in filter(None, change.path.removeprefix(znode.path).split("/")):
            znode.count_below += 1
            is_full = name not in znode.children and len(znode.children) == MAX_CHANGED_CHILDREN
            if is_full and znode is not self._root:
                znode.is_busy_directory = True
                znode.children.clear()
            if znode.is_busy_directory:
                return
            znode = znode.children.setdefault(name, ChangedZnode(join(znode.path, name)))

        znode.own_count += 1
        znode.changes.append(change)
        if znode.is_busy:
            znode.changes.clear()

    def walk(self) -> Iterator[ChangedZnode]:
        """Yield all znodes of the tree, each before its children."""
        stack = [self._root]
        while stack:
            znode = stack.pop()
            yield znode
            stack += znode.children.values()


@dataclass(slots=True)
class Removal:
    """Consecutive deletions by one session. `coord rm -r` may take several transactions, and may leave some znodes."""

    path: str
    """Common ancestor of the deleted znodes."""

    first: PastChange
    znodes: int = 0

    directories: set[str] = field(default_factory=set)
    """Deleted znodes that have had children, without the items of queues."""

    is_subtree: bool = False
    """Whether the session has deleted a znode together with its parent, and not only single znodes."""

    def add(self, deletion: PastChange) -> None:
        """Add the next older deletion."""
        assert deletion.old is not None
        self.first = deletion
        self.znodes += 1
        while not is_within(deletion.path, self.path):
            self.path = parent_of(self.path)

        # Deletions arrive newest first, so a parent is added before its children.
        if parent_of(deletion.path) in self.directories:
            self.is_subtree = True
        once_had_children = deletion.old.stat.cversion != 0
        if once_had_children and split_item(deletion.path) is None:
            self.directories.add(deletion.path)


class RemovalFinder:
    """Finds the removals of subtrees."""

    def __init__(self) -> None:
        self.removals: list[Removal] = []
        """The removals of subtrees, the newest first."""
        self._open: dict[int, Removal] = {}
        """The removal that may have further, older deletions, by the id of its session."""

    def add(self, change: PastChange) -> None:
        """Add a deletion to the removal that its session is making. Any other change of the session ends a removal."""
        if change.author is None:
            return
        session = change.author.id
        if change.reason is not DeletionReason.DELETED:
            self._open.pop(session, None)
            return

        removal = self._open.get(session)
        if removal is None or removal.first.time - change.time > REMOVAL_PAUSE:
            removal = Removal(change.path, change)
            self._open[session] = removal

        # List the removal once, when it first turns out to cover a subtree.
        was_subtree = removal.is_subtree
        removal.add(change)
        if removal.is_subtree and not was_subtree:
            self.removals.append(removal)
