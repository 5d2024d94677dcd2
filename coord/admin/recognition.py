"""Recognize recipes by their znodes. `Admin.history`, `coord history` and `coord top` all use these rules.

A server knows which znodes belong to which session or lease, but it does not know recipes. Recipes are conventions of
the clients. In this table, N is a sequence number, and HEX stands for 32 hexadecimal digits:

                coord, kazoo                        Curator                              others
    lock        HEX__lock__N, HEX__rlock__N         …-lock-N, …__WRIT__N, …__READ__N     write-N, read-N, x-<session>-N
    election    coord: as lock, `Mark.ELECTION`     …-latch-N                            n_N, election-N, candidate-N
    semaphore   coord: HEX-permits=<n>__lock__N     leases/…-lease-N; queue in locks/
                kazoo: HEX; queue in <path>-__lock__
    group       kazoo: HEX__party__, HEX-<name>
    service                                         a UUID, with JSON that repeats it
    queue       items/item-<priority>-N, dead/…; kazoo: entry-<priority>-N
    partitions  workers/, lists/ and owners/<partition>/ with `Mark.PARTITION`; assignment
    job         lock/ with `Mark.JOB`; clock

A znode counts as a part of a recipe only for a generated name or for generated data. A common name such as "clock" or
"items" is never enough. kazoo's `Election` and Curator's `LeaderSelector` create the same znodes as their locks, so
they appear as locks. Counters and replicated records are values of the user, and have no inner znodes.
"""

import json
import re
from contextlib import suppress
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from coord_client.recipes.once import CLOCK_DATA
from coord_protocol.paths import SEQUENCE_DIGITS, sequence_of
from coord_protocol.queues import CLAIM_PREFIX, DEAD, ERROR, ITEMS
from coord_protocol.records import EventType
from coord_protocol.turns import UNLIMITED, Mark, parse_contender

QUEUE_SUFFIX: Final = "-__lock__"
"""Appended to the path of kazoo's semaphore for the queue of its waiting clients."""

# The children of Curator's semaphore that have its permits and its queue.
CURATOR_PERMITS: Final = "leases"
CURATOR_QUEUE: Final = "locks"

INNER_NAMES: Final = (ITEMS, DEAD, "assignment", "clock")
"""Each queue, set of partitions and job has one of these children."""

_NUMBER: Final = rf"-?[0-9]{{{SEQUENCE_DIGITS}}}$"
_WORD: Final = r"(?<![a-z])"  # start of a word: "block-" is no "lock-"
_ITEM: Final = rf"[0-9]{{3}}-[0-9]{{{SEQUENCE_DIGITS}}}"

is_entry = re.compile(rf"entry-{_ITEM}").fullmatch
is_permit = re.compile(r"[0-9a-f]{32}").fullmatch
is_permit_count = re.compile(rb"[0-9]{1,9}").fullmatch
_is_shared = re.compile(rf"(?:__rlock__|__READ__|{_WORD}read-){_NUMBER}").search
_is_exclusive = re.compile(rf"(?:__lock__|__WRIT__|{_WORD}(?:lock[-_]?|write-|x-[0-9]+-)){_NUMBER}").search
_is_candidate = re.compile(rf"{_WORD}(?:n_|(?:latch|election|candidate|leader)[-_]?){_NUMBER}").search
_has_election_mark = re.compile(rf"(?:_c_)?{Mark.ELECTION}").match
_is_negative = re.compile(r"(?:-|__)-[0-9]+$").search
_is_party_member = re.compile(r"[0-9a-f]{32}(?:__party__|-)").match
is_uuid = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}").fullmatch
_is_job_record = re.compile(rb'\{"last_run": ".*"period_start_ms": [0-9]+\}').fullmatch

# These patterns take whole paths. Their first group is the path of the recipe, which is empty for the root.
_partition_owner = re.compile(rf"(.*)/owners/([^/]+)/{Mark.PARTITION}[^/]+").fullmatch
_partition_worker = re.compile(rf"(.*)/(?:workers|lists)/{Mark.PARTITION}[^/]+").fullmatch
_job_contender = re.compile(rf"(.*)/lock/{Mark.JOB}[^/]+").fullmatch
_curator_permit = re.compile(rf"(.*)/{CURATOR_PERMITS}/[^/]*{_WORD}lease-{_NUMBER}").fullmatch
_item = re.compile(rf"(.*)/(?:{ITEMS}|{DEAD})/(item-{_ITEM})").fullmatch


class HoldingKind(StrEnum):
    """Kind of thing that a session or lease holds."""

    LOCK = "lock"
    """Lock or read/write lock. The elections of kazoo and Curator look like locks."""

    ELECTION = "election"
    """Election of this client library."""

    SEMAPHORE = "semaphore"
    """Semaphore, whose permits can have several holders."""

    GROUP = "group"
    """Membership in kazoo's `Party`."""

    SERVICE = "service"
    """Instance of a service in Curator's discovery, with a generated id."""

    ITEM = "item"
    """Item of a queue, which a consumer has taken."""

    PARTITION = "partition"
    """Partition of a `Partitioner`."""

    JOB = "job"
    """Run of `Client.once_per`."""

    ZNODE = "znode"
    """Ephemeral znode that belongs to no known recipe."""

    LEASE = "lease"
    """Lease, or one of its znodes that belongs to no known recipe."""

    SESSION = "session"
    """Session without znodes. It holds nothing."""


class Container(StrEnum):
    """Kind of a recipe that is not held as a whole."""

    QUEUE = "queue"
    PARTITIONS = "partitions"


class Recipe(NamedTuple):
    """One object that a user has made."""

    path: str
    kind: HoldingKind | Container


class Rule(Enum):
    """Condition under which the owner of an ephemeral znode is a holder."""

    ALWAYS = auto()

    TURN = auto()
    """The earlier znodes of its directory all have its number of permits, and are fewer (`coord_protocol.turns`)."""

    CURATOR_PERMIT = auto()
    """Its owner has left the queue of the semaphore."""

    WAITS = auto()
    """Never: it waits for a permit, which is another znode."""

    AUXILIARY = auto()
    """Never: it neither holds nor waits."""


class Role(NamedTuple):
    """The meaning of an ephemeral znode for its recipe."""

    recipe: Recipe
    rule: Rule

    part: str = ""
    """Name of the item or the partition; "" if the whole recipe is held."""

    permits: int = 1
    """Number of permits of a contender, for `Rule.TURN`."""

    @property
    def title(self) -> str:
        """Text that precedes `part` in a list for users."""
        return f"{self.recipe.path} partition" if self.recipe.kind is Container.PARTITIONS else self.recipe.path


class ItemId(NamedTuple):
    """The path of a queue, and the name of an item. Both stay the same when the item moves to the dead letters."""

    queue: str
    name: str


def split_item(znode: str) -> ItemId | None:
    """Return the item whose znode this is, or None.

    >>> split_item("/jobs/dead/item-100-0000000007"), split_item("/jobs/dead")
    (ItemId(queue='/jobs', name='item-100-0000000007'), None)
    """
    found = _item(znode)
    return found and ItemId(found[1] or "/", found[2])


def role_of(znode: str, data: bytes) -> Role | None:
    """Return the role of an ephemeral znode; None if it belongs to no recipe.

    A permit of kazoo has no role here. Its name is too common, so only its parent can show a semaphore.
    """
    parent, _, name = znode.rpartition("/")
    if found := _partition_owner(znode):
        return Role(_recipe(found[1], Container.PARTITIONS), Rule.TURN, found[2])
    if found := _partition_worker(znode):
        return Role(_recipe(found[1], Container.PARTITIONS), Rule.AUXILIARY)
    if found := _job_contender(znode):
        return Role(_recipe(found[1], HoldingKind.JOB), Rule.TURN)
    if name.startswith(CLAIM_PREFIX) and (item := split_item(parent)):
        return Role(Recipe(item.queue, Container.QUEUE), Rule.ALWAYS, item.name)
    if found := _curator_permit(znode):
        return Role(_recipe(found[1], HoldingKind.SEMAPHORE), Rule.CURATOR_PERMIT)
    if _is_exclusive(name) or _is_shared(name) or _is_candidate(name):
        if parent.endswith(QUEUE_SUFFIX):
            return Role(_recipe(parent.removesuffix(QUEUE_SUFFIX), HoldingKind.SEMAPHORE), Rule.WAITS)
        kind = HoldingKind.ELECTION if _has_election_mark(name) or _is_candidate(name) else HoldingKind.LOCK
        _, permits = parse_contender(name) or (0, UNLIMITED if _is_shared(name) else 1)
        kind = HoldingKind.SEMAPHORE if 1 < permits < UNLIMITED else kind
        return Role(_recipe(parent, kind), Rule.TURN, permits=permits)
    if _is_party_member(name):
        return Role(_recipe(parent, HoldingKind.GROUP), Rule.ALWAYS)
    return None if _service_in(name, data) is None else Role(_recipe(parent, HoldingKind.SERVICE), Rule.ALWAYS)


def recipe_of(znode: str, type_: EventType, data: bytes) -> Recipe | None:
    """Return the recipe that makes this change of a persistent znode; None if no recipe makes such a change.

    `data` is the znode's data after the change, or before its deletion.
    """
    parent, _, name = znode.rpartition("/")
    if type_ is EventType.NONE:
        return None
    if type_ is not EventType.DATA_CHANGED:
        if item := split_item(parent if name == ERROR else znode):
            return Recipe(item.queue, Container.QUEUE)
        if is_entry(name):
            return _recipe(parent, Container.QUEUE)
    if name == "assignment" and data.startswith(b'{"' + Mark.PARTITION.encode()):
        return _recipe(parent, Container.PARTITIONS)
    if name == "clock" and data == CLOCK_DATA:
        return _recipe(parent, HoldingKind.JOB)
    return Recipe(znode, HoldingKind.JOB) if _is_job_record(data) else None


def _recipe(path: str, kind: HoldingKind | Container) -> Recipe:
    return Recipe(path or "/", kind)


def number_of(name: str) -> int:
    """Return the sequence number in a name, or 0. A znode that was imported from ZooKeeper can have a negative one."""
    number = sequence_of(name) or 0
    return -number if _is_negative(name) else number


def identifier_in(znode: str, data: bytes) -> str:
    """Return the name that the owner of a recipe's znode has stored in it; "" if the data is binary."""
    if (service := _service_in(znode.rpartition("/")[2], data)) is not None:
        return ":".join(str(service[key]) for key in ("address", "port") if service.get(key))
    try:
        return data.decode().strip()
    except UnicodeDecodeError:
        return ""


def _service_in(name: str, data: bytes) -> dict[str, object] | None:
    with suppress(ValueError, RecursionError):
        service = json.loads(data) if is_uuid(name) else None
        if isinstance(service, dict) and service.get("id") == name and "serviceType" in service:
            return service
    return None
