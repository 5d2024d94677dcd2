"""Derive locks, elections, semaphores and groups from the list of sessions and leases. Each of them is a *holding*.

`coord_client.recipes._recognition` describes the names by which recipes are recognized. Any other children of several
sessions or leases count as a group.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from coord_client import Actor, HoldingKind
from coord_client.recipes._common.queueing import QUEUE_SUFFIX
from coord_client.recipes._recognition import (
    CURATOR_PERMITS,
    CURATOR_QUEUE,
    has_identifier,
    identifier_in,
    is_claim,
    is_curator_permit,
    is_party_member,
    is_permit,
    is_permit_count,
    is_queued,
    is_shared,
    kind_of_queue,
    number_of,
)
from coord_protocol.extensions import LeaseInfo
from coord_protocol.paths import join, split

LEASE_ID_PREFIX: Final = "#"
"""First character of the `Holding.id` of a session or lease without znodes. All other ids are paths."""

WITH_QUEUE: Final = frozenset({HoldingKind.LOCK, HoldingKind.ELECTION, HoldingKind.SEMAPHORE})


def name_of(identifier: str, owner: Actor) -> str:
    """Return the name to show for a contender: its own name, or else the name of its session or lease.

    Only coord's clients name their sessions, so the last resort is the address and the id.
    """
    return identifier or owner.name or f"{owner.address} {owner.id:#x}".lstrip()


class QueuedZnode(NamedTuple):
    """Session or lease with one of its znodes. `znode` is "" for a session or lease without znodes."""

    znode: str
    lease: LeaseInfo
    identifier: str = ""
    """Name of the owner according to the znode's data or name; "" if unknown."""

    @property
    def name(self) -> str:
        lease = self.lease
        return name_of(self.identifier, Actor(lease.lease_id, lease.kind, lease.name, lease.address))

    @property
    def basename(self) -> str:
        return self.znode.rpartition("/")[2]


class Holding(NamedTuple):
    """A recipe in use, a znode, a lease or a session: one line of the list."""

    path: str
    """Path of the recipe or znode; "" for a lease or session without znodes."""
    kind: HoldingKind
    holders: Sequence[QueuedZnode]
    """Current holders; at least one. Shared locks, semaphores and groups can have several."""
    waiting: Sequence[QueuedZnode] = ()
    """Contenders that wait, in the order of the queue."""
    permits: int = 0
    """Maximum number of holders of a semaphore; 0 if unknown."""

    @property
    def id(self) -> str:
        """Identifier that is unique in a list, and stays the same in later lists."""
        return self.path or f"{LEASE_ID_PREFIX}{self.holders[0].lease.lease_id}"

    @property
    def first_to_expire(self) -> LeaseInfo:
        """Session or lease of the holder with the shortest remaining time."""
        return min((holder.lease for holder in self.holders), key=lambda lease: lease.remaining_ms)

    @property
    def contenders(self) -> list[QueuedZnode]:
        return [*self.holders, *self.waiting]


def holdings_of(leases: Iterable[LeaseInfo], data: Mapping[str, bytes]) -> list[Holding]:
    """Return all holdings, in no particular order. Each znode is in at most one of them.

    `data` has the data of the znodes that `paths_to_read` names, as far as they have been read. Sessions without znodes
    are included, with kind SESSION.
    """
    holdings = []
    directories: dict[str, list[QueuedZnode]] = {}
    for lease in leases:
        if not lease.znodes:
            holdings.append(Holding("", HoldingKind(lease.kind), (QueuedZnode("", lease),)))
        for znode in lease.znodes:
            parent, name = split(znode)
            identifier = identifier_in(data[znode]) if znode in data and has_identifier(name) else ""
            directories.setdefault(parent, []).append(QueuedZnode(znode, lease, identifier))
    for children in directories.values():
        children.sort(key=lambda child: (number_of(child.znode), child.znode))
    for path in directories:
        if semaphore := _take_semaphore(path, directories, data) or _take_curator_semaphore(path, directories):
            holdings.append(semaphore)
    for path, children in directories.items():
        holdings += _holdings_below(path, children)
    return holdings


def paths_to_read(leases: Iterable[LeaseInfo]) -> dict[str, int]:
    """Return the ephemeral znodes, and the parents that may be semaphores; the heads of all queues first.

    Each path maps to the id of a session or lease that uses the znode. If that id changes, the znode may have been
    created again with other data.
    """
    paths = {}
    children: dict[str, list[tuple[int, str, int]]] = {}
    for lease in leases:
        for znode in lease.znodes:
            parent, name = split(znode)
            if is_permit(name):
                paths[parent] = lease.lease_id
            children.setdefault(parent, []).append((number_of(name), znode, lease.lease_id))
    places = sorted(place for siblings in children.values() for place in enumerate(sorted(siblings)))
    return paths | {znode: owner for _, (_, znode, owner) in places}


def _take(children: list[QueuedZnode], matches: Callable[[str], object]) -> list[QueuedZnode]:
    """Remove the children whose names match, and return them."""
    taken = [child for child in children if matches(child.basename)]
    if taken:
        children[:] = [child for child in children if not matches(child.basename)]
    return taken


def _take_semaphore(
    path: str, directories: Mapping[str, list[QueuedZnode]], data: Mapping[str, bytes]
) -> Holding | None:
    """Remove and return the semaphore of coord or kazoo at `path`, or return None."""
    children, queue = directories[path], directories.get(path + QUEUE_SUFFIX, [])
    permits = int(data[path]) if is_permit_count(data.get(path, b"")) else 0
    # The znodes of kazoo's double barrier are named like permits, but a barrier has no number of permits and no queue.
    if not ((permits or queue) and children and all(is_permit(child.basename) for child in children)):
        return None
    return Holding(path, HoldingKind.SEMAPHORE, _take(children, is_permit), _take(queue, is_queued), permits)


def _take_curator_semaphore(path: str, directories: Mapping[str, list[QueuedZnode]]) -> Holding | None:
    """Remove and return Curator's semaphore whose permits are below `path`, or return None."""
    if not path.endswith(f"/{CURATOR_PERMITS}"):
        return None
    base = split(path)[0]
    if base in directories or not (holders := _take(directories[path], is_curator_permit)):
        return None
    waiting = _take(directories.get(join(base, CURATOR_QUEUE), []), is_queued)
    # The first client in the queue creates its permit's znode at once, and then waits until the number of such znodes
    # is within the limit. So that znode is not a holder yet.
    if waiting and len(holders) > 1 and holders[-1].lease.lease_id == waiting[0].lease.lease_id:
        waiting[0] = holders.pop()
    return Holding(base, HoldingKind.SEMAPHORE, holders, waiting)


def _holdings_below(path: str, children: list[QueuedZnode]) -> list[Holding]:
    """Return the holdings that the children of `path` form: an item, a group, or a lock and single znodes."""
    if len(children) == 1 and is_claim(children[0].znode):
        return [Holding(path, HoldingKind.ITEM, children)]
    queue = _take(children, is_queued)
    if not queue and _is_group(path, children):
        return [Holding(path, HoldingKind.GROUP, [_group_member(child) for child in children])]
    znodes = [single_znode(child) for child in children]
    return [_lock_or_election(path, queue), *znodes] if queue else znodes


def single_znode(child: QueuedZnode) -> Holding:
    """Return the holding for a znode that belongs to no recipe."""
    return Holding(child.znode, HoldingKind.LEASE if child.lease.kind == "lease" else HoldingKind.ZNODE, (child,))


def _is_group(path: str, children: Sequence[QueuedZnode]) -> bool:
    if path == "/":  # the children of the root are unrelated
        return False
    owners = {child.lease.lease_id for child in children}
    return len(owners) > 1 or any(is_party_member(child.basename) for child in children)


def _group_member(child: QueuedZnode) -> QueuedZnode:
    """Return the member of a group, named after its znode if it has no other name and the znode's name is not
    generated."""
    return child if child.lease.name or has_identifier(child.basename) else child._replace(identifier=child.basename)


def _lock_or_election(path: str, queue: Sequence[QueuedZnode]) -> Holding:
    names = [contender.basename for contender in queue]
    holders = max(next((place for place, name in enumerate(names) if not is_shared(name)), len(names)), 1)
    return Holding(path, kind_of_queue(names), queue[:holders], queue[holders:])
