"""Turn the list of sessions and leases into *holdings*: one for each recipe, and one for each other znode.

`coord.admin.history.holders` decides which contenders hold.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum, auto
from types import MappingProxyType
from typing import Final, NamedTuple

from coord.admin import Actor, HoldingKind
from coord.admin.history.holders import Lifetime, Place, places_of
from coord.admin.recognition import Container, Recipe, Rule, is_permit, is_permit_count, number_of
from coord.core.state.znodes.quotas import QuotaUse
from coord_protocol.extensions import LeaseInfo
from coord_protocol.paths import split
from coord_protocol.turns import MAX_PERMITS

LEASE_ID_PREFIX: Final = "#"
"""First character of the `Holding.id` of a session or lease without znodes. The id of a quota begins with
"quota". All other ids are paths."""

WITH_QUEUE: Final = frozenset(
    {HoldingKind.LOCK, HoldingKind.ELECTION, HoldingKind.SEMAPHORE, HoldingKind.JOB, Container.PARTITIONS}
)
"""Kinds whose holders may have waited."""

WITH_SUMMARY: Final = frozenset({Container.QUEUE, Container.PARTITIONS, HoldingKind.JOB})
"""Kinds that are listed also while they have no holder."""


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
    part: str = ""
    """Name of the item or partition; "" for other kinds."""

    @property
    def name(self) -> str:
        return name_of(self.identifier, _owner(self.lease))

    @property
    def basename(self) -> str:
        return self.znode.rpartition("/")[2]


class Trouble(IntEnum):
    """Kind of trouble of a holding, the most urgent first."""

    EXPIRING = auto()
    QUOTA = auto()
    DEAD_LETTERS = auto()
    OLD_JOB = auto()
    LONG_WAIT = auto()


class Summary(NamedTuple):
    """State of a recipe with a kind in `WITH_SUMMARY`."""

    text: str = ""
    """Description for the user; "" if the state is unknown."""
    dead_letters: int = 0
    oldest_due_age: float = 0.0
    """Seconds for which the oldest due item of a queue has waited for a consumer."""


class Holding(NamedTuple):
    """A recipe in use, a znode, a lease, a session, or a nearly full quota: one line of the list."""

    path: str
    """Path of the recipe or znode; "" for a lease or session without znodes."""
    kind: HoldingKind | Container
    holders: Sequence[QueuedZnode] = ()
    waiting: Sequence[QueuedZnode] = ()
    """Contenders that wait, in the order of the queue."""
    permits: int = 0
    """Maximum number of holders of a semaphore; 0 if unknown."""
    summary: Summary = Summary()
    trouble: Mapping[Trouble, str] = MappingProxyType({})
    """A short text for each trouble, the most urgent first."""
    quota: QuotaUse | None = None
    """The quota of the znode, if the line is about that quota."""

    @property
    def label(self) -> str:
        """The kind, as the list shows it."""
        return "quota" if self.quota else self.kind

    @property
    def id(self) -> str:
        """Identifier that is unique in a list, and stays the same in later lists."""
        if self.quota:
            return f"quota {self.quota.path}"
        return self.path or f"{LEASE_ID_PREFIX}{self.holders[0].lease.lease_id}"

    @property
    def first_to_expire(self) -> LeaseInfo | None:
        """Session or lease of the holder with the shortest remaining time; None without holders."""
        return min((holder.lease for holder in self.holders), key=lambda lease: lease.remaining_ms, default=None)

    @property
    def contenders(self) -> list[QueuedZnode]:
        return [*self.holders, *self.waiting]


def holdings_of(leases: Iterable[LeaseInfo], data: Mapping[str, bytes], tokens: Mapping[str, int]) -> list[Holding]:
    """Return all holdings, in no particular order. Each znode is in at most one of them.

    `data` and `tokens` have the znodes that `paths_to_read` names, as far as they have been read. Sessions without
    znodes are included, with kind SESSION.
    """
    leases = list(leases)
    owners = {znode: lease for lease in leases for znode in lease.znodes}
    lifetimes = (
        Lifetime(znode, _owner(owners[znode]), data.get(znode, b""), tokens.get(znode, 0))
        for znode in sorted(owners, key=lambda znode: (number_of(znode), znode))
    )
    permits = {path: int(value) for path, value in data.items() if path not in owners and is_permit_count(value)}
    recipes: defaultdict[Recipe, list[Place]] = defaultdict(list)
    for place in places_of(lifetimes, permits):
        recipes[place.role.recipe].append(place)

    def queued(places: Iterable[Place]) -> list[QueuedZnode]:
        return [QueuedZnode(p.lifetime.path, owners[p.lifetime.path], p.identifier, p.role.part) for p in places]

    by_path: dict[str, Holding] = {}
    others: list[QueuedZnode] = []
    for (path, kind), places in sorted(recipes.items(), key=lambda item: item[0].kind not in WITH_QUEUE):
        if path in by_path or path in owners:  # a path is one row, also if it mixes recipes
            others += queued(places)
            continue
        waiting = (place for place in places if not place.has_held and place.role.rule is not Rule.AUXILIARY)
        limit = 0
        if kind is HoldingKind.SEMAPHORE:
            first = places[0].role
            limit = first.permits if first.rule is Rule.TURN and first.permits <= MAX_PERMITS else permits.get(path, 0)
        by_path[path] = Holding(path, kind, queued(place for place in places if place.has_held), queued(waiting), limit)
    holdings = [Holding("", HoldingKind(each.kind), [QueuedZnode("", each)]) for each in leases if not each.znodes]
    return [*by_path.values(), *map(single_znode, others), *holdings]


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


def single_znode(child: QueuedZnode) -> Holding:
    """Return the holding for a znode that belongs to no recipe."""
    return Holding(child.znode, HoldingKind.LEASE if child.lease.kind == "lease" else HoldingKind.ZNODE, (child,))


def _owner(lease: LeaseInfo) -> Actor:
    return Actor(lease.lease_id, lease.kind, lease.name, lease.address)
