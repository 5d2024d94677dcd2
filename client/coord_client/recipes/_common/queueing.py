"""A queue of contenders for a lock or a similar grant. Contenders get the lock in the order of their arrival.

Each contender has an ephemeral sequential znode below the queue's path, named `<unique><infix><number>`. Recipes differ
in the infixes that a contender waits for: a lock waits for all contenders before it, a reader only for the writers
before it. A contender watches only the last contender that it waits for, so that a release notifies one contender, not
all.

When that znode is deleted, the contender reads the queue again. Its own server answers this read, so the only write of
a hand-off is the release. coord returns only the contender's own znode and the last znode that it waits for, so the
length of the queue does not matter. The read is necessary:

- The owner of the deleted znode may only have stopped waiting, and contenders before it may still exist.
- Even if the deleted znode was the only one before ours, our own znode may be gone. One transaction can delete both
  znodes, as `leave_to` does, and the event for the other znode arrives before the event for our znode.

No further request is needed then: each contender watches its own znode from the start, so it already knows its token
and is notified at once if its znode is deleted.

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
from typing import Final, Literal, NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Delete
from coord_client.recipes._common.contenders import ContenderNode
from coord_client.recipes._common.overflow import require_ordered
from coord_client.recipes._common.ranges import Range, read_range
from coord_protocol.errors import ApiError, NoNode
from coord_protocol.extensions import ChildOrder
from coord_protocol.paths import join, split

Layout = Literal["kazoo", "curator"]

READER_INFIXES: Final = ("__rlock__", "__READ__")

QUEUE_SUFFIX: Final = "-__lock__"
"""Appended to the path of a recipe for the queue of its waiting clients, as in kazoo's semaphore."""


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

    def new_contender(self, name: str) -> ContenderNode:
        """Create a contender that has not joined the queue yet."""
        prefix = self._rules.new_prefix(self._mark + self._client.session.unique_name()[len(self._mark) :])
        return ContenderNode(self._client, self.path, prefix, name, leave_to=self.leave_to)

    async def wait_for_turn(self, node: ContenderNode, *, may_wait: bool = True) -> bool:
        """Wait until we hold the lock. Without `may_wait`, return False at once if the lock is not free."""
        while True:
            znode = await node.ensure_created()
            number = int(znode.removeprefix(node.path))
            require_ordered(self.path, number)
            _, ours = split(znode)
            queue = await (self._read_before(ours) if number < self._ordered_below else self._read())
            if ours not in queue:
                node.forget()  # our znode was deleted by another client: join the queue again
                continue
            names = list(queue)
            ahead = [name for name in names[: names.index(ours)] if queue[name] in self._rules.waits_for]
            if not ahead:
                return True
            if not may_wait:
                return False
            try:
                _, change = await self._client.get_and_watch(join(self.path, ahead[-1]))
            except NoNode:
                continue
            await node.wait_for(change)

    async def _read(self) -> dict[str, str]:
        """Return the names of all contenders in queue order, with the infix of each."""
        try:
            return self.in_order(await self._client.get_children(self.path))
        except NoNode:
            return {}

    async def _read_before(self, ours: str) -> dict[str, str]:
        """Like `_read`, but only our znode and the last contender that it waits for are certain to be included."""
        awaited = self._rules.waits_for

        def is_expected(name: str) -> bool:
            return name == ours or self._infix_of_ordered(name) in awaited

        wanted = Range(self.path, ChildOrder.SEQUENCE, 2, ours, True, (ours, *awaited), is_expected=is_expected)
        return self.in_order(await read_range(self._client, wanted))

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
            deletes = [Delete(znode) for znode in skipped]
            try:
                await self._client.transaction(Delete(ours), *deletes).check(successor).commit()
                return
            except NoNode as error:
                if error.op_index == 0:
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
        wanted = Range(self.path, ChildOrder.SEQUENCE, 1, containing=self._infixes, is_expected=self._infix_of_ordered)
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
