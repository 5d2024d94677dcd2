"""A queue of contenders for a lock or a similar grant. Contenders get the lock in the order of their arrival.

Each contender has an ephemeral sequential znode below the queue's path, named `<unique><infix><number>`. Recipes differ
in the infixes that a contender waits for: a lock waits for all contenders before it, a reader only for the writers
before it.

Joining the queue and reading it take one round trip. coord returns only the contender's own znode and the last two
znodes that it waits for, so the length of the queue does not matter. A contender watches one of these znodes, so that a
release notifies two contenders, not all:

- With one znode ahead, it watches that znode, and holds the lock as soon as that znode is deleted. No further read is
  needed, because later contenders get higher numbers, and because each contender also watches its own znode. If
  another client deletes both znodes at once, the contender may begin, and then loses the lock like a deleted holder.
- With more znodes ahead, it watches the last but one, and then reads the queue again. So it usually knows in advance
  that it is next.

There are two layouts, compatible with two libraries. Do not mix them on one path:

    kazoo    <32 hex digits>__lock__<number>       readers: …__rlock__<number>
    curator  _c_<uuid>-lock-<number>               readers: …__READ__<number>, writers: …__WRIT__<number>

kazoo ignores children with other names. Go's `zk.Lock` uses Curator's names. Curator (5.x) treats every child of the
path as a contender, sorted by the part after the infix, or by the whole name if there is no infix: store nothing else
there. Curator's readers watch the first writer before them and read the queue again after each writer; our readers
watch the last writer. Curator's locks are re-entrant within a thread, our locks are not. Curator's `Revoker` requests a
lock by changing the holder's znode, which ends our lock at once.
"""

import re
import uuid
from contextlib import suppress
from math import inf
from typing import Final, Literal, NamedTuple

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent
from coord_client._operations.transaction import Check, Delete
from coord_client._session.request import Request
from coord_client.recipes._common.own_znode import OwnZnode, Presence
from coord_client.recipes._common.ranges import Range, range_request, read_range, try_range
from coord_protocol.errors import ApiError, BadArguments, NoNode
from coord_protocol.paths import OVERFLOW_SEQUENCE, join, split
from coord_protocol.records import EventType

Layout = Literal["kazoo", "curator"]

Ahead = list[str] | None
"""The last znodes that a contender waits for: at least two, if there are two. The holder of the lock waits for no
znodes. None means that the client does not know these znodes, and must read the queue."""

READER_INFIXES: Final = ("__rlock__", "__READ__")

QUEUE_SUFFIX: Final = "-__lock__"
"""Appended to the path of a recipe for the queue of its waiting clients, as in kazoo's semaphore."""
_USED_UP: Final = (
    "ZooKeeper has used up the sequence numbers below this znode; use another path, or delete the znode when it has no"
    " children"
)


class Contender(NamedTuple):
    """A client in the queue, as other clients see it.

    `name` is the name that the client has given, `znode` is its znode in the queue, and `session_id` is its session.
    """

    name: str
    token: int
    """Fencing token that the contender has, or will have, as the holder. Tokens of one queue only increase."""
    znode: str
    session_id: int

    @property
    def is_reader(self) -> bool:
        """Whether the contender requests the shared (read) side of a read/write lock."""
        _, name = split(self.znode)
        return any(infix in name for infix in READER_INFIXES)


class QueueRules(NamedTuple):
    """Naming scheme of contenders, and the infixes of the contenders that they wait for."""

    layout: Layout
    infix: str
    waits_for: tuple[str, ...]

    def new_prefix(self, unique: str) -> str:
        """Return a znode name without its sequence number. `unique`: 32 random hex digits."""
        match self.layout:
            case "kazoo":
                return unique + self.infix
            case "curator":
                return f"_c_{uuid.UUID(unique, version=4)}-{self.infix}"


LOCK_RULES: Final[dict[Layout, QueueRules]] = {
    "kazoo": QueueRules("kazoo", "__lock__", ("__lock__",)),
    "curator": QueueRules("curator", "lock-", ("lock-",)),
}
READ_RULES: Final[dict[Layout, QueueRules]] = {
    "kazoo": QueueRules("kazoo", "__rlock__", ("__lock__",)),
    "curator": QueueRules("curator", "__READ__", ("__WRIT__",)),
}
WRITE_RULES: Final[dict[Layout, QueueRules]] = {
    "kazoo": QueueRules("kazoo", "__lock__", ("__lock__", "__rlock__")),
    "curator": QueueRules("curator", "__WRIT__", ("__WRIT__", "__READ__")),
}


class ContenderQueue:
    """The queue below `path`, for contenders of one kind. `mark`: the first hex digits of their unique names."""

    def __init__(self, client: BaseClient, path: str, rules: QueueRules, mark: str = "") -> None:
        self.path = path
        self._client = client
        self._rules = rules
        self._mark = mark
        self._infixes = tuple(sorted({rules.infix, *rules.waits_for}))
        self._ordered_below = 10**9 if any(infix.endswith("-") for infix in self._infixes) else 10**10
        """Lowest number that a range may take for a negative number: see `ChildOrder.SEQUENCE`."""
        infixes = "|".join(map(re.escape, self._infixes))
        self._parse = re.compile(rf"({infixes})(\d{{10}}|-\d{{9,10}})$").search

    # Waiting.

    def new_contender(self, name: str) -> OwnZnode:
        """Create a contender that has not joined the queue yet."""
        prefix = self._rules.new_prefix(self._mark + self._client.session.unique_name()[len(self._mark) :])
        return OwnZnode(self._client, Parent(self.path), prefix, name, sequential=True)

    async def wait_for_turn(self, place: OwnZnode, *, until: float = inf) -> bool:
        """Wait until we hold the lock. Return False if a read at the time `until` or later shows another holder."""
        ahead = await self.join(place) if place.presence is Presence.ABSENT else None
        if ahead == []:
            return await place.watch_soon()
        while ahead != []:
            if ahead is None:
                ahead = await self._read_ahead(place)
            elif anyio.current_time() < until:
                ahead = await self._wait_behind(place, ahead, until)
            else:
                return False
        return True

    async def join(self, place: OwnZnode, *then: Request) -> Ahead:
        """Create the znode of a new contender, and read the queue.

        `then`: reads that see the tree no earlier than the returned result does.
        """
        session = self._client.session
        wanted = self._range_before(split(place.prefix_path)[1], start="")
        request = range_request(session, wanted)
        await place.create(then=(request, *then))
        if not self._is_ordered(place) or (names := await try_range(session, wanted, request)) is None:
            return None
        queue = self.in_order(names)
        return self._ahead_of(place, queue) if list(queue)[-1:] == [split(place.path)[1]] else None

    async def _read_ahead(self, place: OwnZnode) -> Ahead:
        """Read the queue. A contender whose znode was deleted by another client joins the queue again."""
        await place.ensure_created()
        ours = split(place.path)[1]
        if self._is_ordered(place):
            queue = self.in_order(await read_range(self._client, self._range_before(ours, start=ours)))
        else:
            queue = await self._read()
        if ours not in queue:
            place.forget()
            return None
        return self._ahead_of(place, queue)

    async def _wait_behind(self, place: OwnZnode, ahead: list[str], until: float) -> Ahead:
        """Wait until the znodes `ahead` change, or until the time `until`."""
        session = self._client.session
        if place.session_id != session.session_id or not await place.watch():
            return None
        # On ZooKeeper, a later contender gets a lower number after an overflow.
        is_next = len(ahead) == 1 and session.has_extensions
        awaited = ahead[-2] if len(ahead) > 1 and session.has_extensions else ahead[-1]
        connections = session.connections
        with suppress(NoNode):
            _, watch = await self._client.get_and_watch(awaited)
            event = await place.wait_for(watch, until)
            is_next = is_next and event is not None and event.type is EventType.DELETED
        # After a reconnect, the events do not have the order of their changes, so our own event may be under way.
        return [] if is_next and place.disturbance is None and session.connections == connections else None

    def _is_ordered(self, place: OwnZnode) -> bool:
        """Return whether a range puts the contender's znode at its right place.

        Raises `BadArguments` if ZooKeeper's sequence numbers have overflowed; coord's numbers do not. ZooKeeper's
        counter stays at 2147483647. Each later sequential znode gets that number again, or a negative number if other
        creates are in progress. Such numbers are neither unique nor ordered.

        The queue could order its znodes by `czxid` instead. But the contenders of kazoo and Curator would not follow
        that order, and would take a lock that our client holds.
        """
        number = int(place.path.removeprefix(place.prefix_path))
        if number < 0 or number == OVERFLOW_SEQUENCE:
            raise BadArguments(self.path, summary=_USED_UP)
        return number < self._ordered_below

    def _ahead_of(self, place: OwnZnode, queue: dict[str, str]) -> list[str]:
        names = list(queue)
        before = names[: names.index(split(place.path)[1])]
        return [join(self.path, name) for name in before if queue[name] in self._rules.waits_for]

    def _range_before(self, ours: str, start: str) -> Range:
        """Return the range from `start` down, with three znodes that begin with `ours`, or that we may wait for."""
        awaited = self._rules.waits_for

        def is_expected(name: str) -> bool:
            return name.startswith(ours) or self._infix_of_ordered(name) in awaited

        return Range(self.path, 3, start, True, (ours, *awaited), is_expected=is_expected)

    async def _read(self) -> dict[str, str]:
        """Return the names of all contenders in queue order, with the infix of each."""
        try:
            return self.in_order(await self._client.get_children(self.path))
        except NoNode:
            return {}

    def _infix_of_ordered(self, name: str) -> str | None:
        """Return the infix of a contender; None for other names, and for numbers that a range may put in a wrong
        order."""
        match = self._parse(name)
        return match[1] if match and 0 <= int(match[2]) < self._ordered_below else None

    def in_order(self, children: list[str]) -> dict[str, str]:
        """Return the contenders among `children` in queue order, with the infix of each.

        ZooKeeper's negative numbers come first, because kazoo and Curator take the lock with such a number.
        """
        numbered = sorted((int(match[2]), match.string, match[1]) for match in map(self._parse, children) if match)
        return {name: infix for _, name, infix in numbered}

    async def leave_to(self, ours: str, successor: str) -> None:
        """Delete our znode `ours` so that the contender with the znode `successor` becomes the first.

        One transaction deletes our znode and all znodes between ours and the successor's. The skipped contenders join
        the queue again when they notice the deletion; none of them has held the lock. Contenders behind the successor
        keep their places. If the successor has left the queue, or the transaction is refused, only our znode is
        deleted.
        """
        while True:
            znodes = [join(self.path, name) for name in await self._read()]
            if ours not in znodes:
                return
            behind = znodes[znodes.index(ours) + 1 :]
            if successor not in behind:
                break
            skipped = behind[: behind.index(successor)]
            # From the last to the first, so that each contender learns of its own deletion before the deletions ahead.
            deletes = [Delete(znode) for znode in reversed(skipped)]
            try:
                await self._client.transaction(*deletes, Delete(ours), Check(successor))
                return
            except NoNode as error:
                if error.op_index == len(deletes):
                    return
                # Otherwise another contender has left in the meantime: read the queue again.
            except ApiError:
                break
        await self._client.delete(ours)

    # Observing.

    async def contenders(self) -> list[Contender]:
        """All contenders, the holder first. Empty if the lock is free."""
        return await read_contenders(self._client, self.path, list(await self._read()))

    async def first(self) -> Contender | None:
        """Return the first contender, or None if the queue is empty."""
        wanted = Range(self.path, 1, containing=self._infixes, is_expected=self._infix_of_ordered)
        while names := self.in_order(await read_range(self._client, wanted)):
            for name in names:
                for contender in await read_contenders(self._client, self.path, [name]):
                    return contender
        return None


async def read_contenders(client: BaseClient, path: str, names: list[str]) -> list[Contender]:
    """Read the contenders with the znode names `names` below `path`. Deleted znodes are skipped."""
    found = []
    for name in names:
        znode = join(path, name)
        try:
            data, stat = await client.get(znode)
        except NoNode:
            continue
        found.append(Contender(data.decode(errors="replace"), stat.czxid, znode, stat.ephemeral_owner))
    return found
