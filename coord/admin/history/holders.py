"""Decides which owners of ephemeral znodes hold something, for the present and for the past. No I/O.

A contender becomes the holder when its znode exists, and the znodes that it waits for are deleted. So its tenure begins
with the latest of these changes. A contender whose znode is deleted by then, even in the same transaction, has never
held the lock. For the present, no znode is deleted, and the same rule finds the first contenders.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from heapq import heappush, heappushpop
from math import inf
from typing import Final, NamedTuple

from coord.admin.history.results import PastChange, Tenure
from coord.admin.recognition import (
    CURATOR_QUEUE,
    Container,
    HoldingKind,
    Recipe,
    Role,
    Rule,
    identifier_in,
    is_permit,
    number_of,
    role_of,
)
from coord_protocol.extensions import Actor, DeletionReason
from coord_protocol.paths import join, parent_of, split

_PARTS: Final = {Container.QUEUE: HoldingKind.ITEM, Container.PARTITIONS: HoldingKind.PARTITION}


@dataclass(slots=True, eq=False)
class Lifetime:
    """One ephemeral znode. `creation` and `deletion` are None unless these changes were read."""

    path: str
    owner: Actor
    data: bytes

    token: int
    """Zxid of the znode's creation; 0 if it is unknown."""

    created_ms: int = 0
    creation: PastChange | None = None
    deletion: PastChange | None = None

    is_timed_out: bool = False
    """Whether the owner has marked the znode as lost when it deleted the znode."""

    @property
    def end(self) -> float:
        return self.deletion.zxid if self.deletion else inf


class Place(NamedTuple):
    """An ephemeral znode with its role. A znode of no recipe counts as a recipe of the kind ZNODE or LEASE."""

    lifetime: Lifetime
    role: Role

    predecessor: Lifetime | None = None
    """The last to be deleted of the znodes that this znode waits for."""

    @property
    def kind(self) -> HoldingKind:
        kind = self.role.recipe.kind
        return kind if isinstance(kind, HoldingKind) else _PARTS[kind]

    @property
    def path(self) -> str:
        """Path of the recipe, or of its item or partition."""
        return parent_of(self.lifetime.path) if self.role.part else self.role.recipe.path

    @property
    def identifier(self) -> str:
        """Name that the owner has stored in the znode of a recipe; otherwise ""."""
        return "" if self.path == self.lifetime.path else identifier_in(self.lifetime.path, self.lifetime.data)

    @property
    def may_have_waited(self) -> bool:
        return self.role.rule is not Rule.ALWAYS

    @property
    def has_held(self) -> bool:
        if self.role.rule in (Rule.WAITS, Rule.AUXILIARY):
            return False
        return self.predecessor is None or self.predecessor.end < self.lifetime.end

    @property
    def begin(self) -> PastChange | None:
        """Change with which the tenure began; None if that change was not read."""
        if self.predecessor is not None and self.predecessor.end > self.lifetime.token:
            return self.predecessor.deletion
        return self.lifetime.creation


def places_of(lifetimes: Iterable[Lifetime], semaphores: Collection[str]) -> list[Place]:
    """Return a place for each znode. The znodes of each directory must be in the order of their creation.

    `semaphores`: paths whose data is a number of permits. The znodes of kazoo's double barrier are named like permits,
    but a barrier has no such number and no queue.
    """
    places = [Place(each, role_of(each.path, each.data) or _own_role(each)) for each in lifetimes]
    semaphores = {*semaphores, *(place.path for place in places if place.role.rule is Rule.WAITS)}
    queues: defaultdict[str, list[Place]] = defaultdict(list)
    permits: defaultdict[str, list[Place]] = defaultdict(list)
    found = []
    for place in places:
        parent, name = split(place.lifetime.path)
        if place.role.rule is Rule.TURN:
            queues[parent].append(place)
        elif place.role.rule is Rule.CURATOR_PERMIT:
            permits[place.path].append(place)
        elif is_permit(name) and parent in semaphores:
            found.append(place._replace(role=Role(Recipe(parent, HoldingKind.SEMAPHORE), Rule.ALWAYS)))
        else:
            found.append(place)
    for path, its_permits in permits.items():
        found += _curator_semaphore(its_permits, queues.pop(join(path, CURATOR_QUEUE), []))
    for queue in queues.values():
        found += _queued(queue)
    return found


def _own_role(lifetime: Lifetime) -> Role:
    kind = HoldingKind.LEASE if lifetime.owner.kind == "lease" else HoldingKind.ZNODE
    return Role(Recipe(lifetime.path, kind), Rule.ALWAYS)


def _queued(queue: list[Place]) -> Iterator[Place]:
    """Yield the contenders for a lock, each with its predecessor. One marked contender decides the kind of all."""
    first = next((place for place in queue if place.kind is not HoldingKind.LOCK), queue[0]).role
    before_run: Lifetime | None = None  # a *run* is a series of contenders with the same number of permits
    last: Lifetime | None = None
    latest_in_run: list[tuple[float, int, Lifetime]] = []  # a heap of as many contenders as there are permits
    for position, (lifetime, own, _) in enumerate(queue):
        if position and own.permits != queue[position - 1].role.permits:
            before_run, latest_in_run = last, []
        is_full = len(latest_in_run) == own.permits
        if number_of(lifetime.path) < 0:  # after ZooKeeper's overflow, a contender takes the lock at once
            yield Place(lifetime, first._replace(rule=Rule.ALWAYS))
        else:
            awaited = _later(before_run, latest_in_run[0][2]) if is_full else before_run
            yield Place(lifetime, first._replace(permits=own.permits), awaited)
        (heappushpop if is_full else heappush)(latest_in_run, (lifetime.end, -position, lifetime))
        last = _later(last, lifetime)


def _later(one: Lifetime | None, other: Lifetime) -> Lifetime:
    return other if one is None or other.end > one.end else one


def _curator_semaphore(permits: list[Place], queue: list[Place]) -> Iterator[Place]:
    """Yield the permits, each with its owner's znode in the queue as the predecessor, and then the rest of the queue.

    The first client in the queue creates its permit's znode at once, and leaves the queue when a permit is free.
    """
    waiting = (place.lifetime for place in queue)
    first, with_permit = next(waiting, None), set()
    for permit, role, _ in permits:
        while first is not None and first.end < permit.token:
            first = next(waiting, None)
        is_own = first is not None and first.token <= permit.token and first.owner.id == permit.owner.id
        with_permit.add(first if is_own else None)
        yield Place(permit, role, first if is_own else None)
    for lifetime, *_ in queue:
        yield Place(lifetime, Role(permits[0].role.recipe, Rule.AUXILIARY if lifetime in with_permit else Rule.WAITS))


def role_in(tenure: Tenure) -> Role:
    """Return the recipe and the part that a tenure is about."""
    role = role_of(tenure.znode, b"") if tenure.kind in _PARTS.values() else None
    return role or Role(Recipe(tenure.path, tenure.kind), Rule.ALWAYS)


def is_loss(tenure: Tenure) -> bool:
    """Return whether a tenure has ended against the will of its holder."""
    return tenure.reason not in (None, DeletionReason.RELEASED, DeletionReason.SESSION_CLOSED)
