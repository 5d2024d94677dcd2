"""The ephemeral znode by which this client holds a lock or waits for it, and the queue of such znodes.

The server decides whose turn it is (`coord_protocol.turns`). The client creates its znode and asks for its turn in one
request. If the client must wait, it gets one event, with its grant. That watch ends with its connection, so the
client asks again after a reconnect.

The caller may be cancelled before the reply to that request arrives. So the znode's name begins with a unique prefix,
by which the server finds the znode.
"""

import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, Literal, NamedTuple

import anyio

from coord_client._checks import Check
from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import NO_SEQUENCE_NUMBER, Delete, Set, not_creatable
from coord_client._runtime.retry import RETRY_PAUSE, TEMPORARY
from coord_client._session.connection import NO_SESSION
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.watches import Watch, WatchEvent, end_early
from coord_client.recipes._common.recovery import clean_up
from coord_protocol.arguments import require_type
from coord_protocol.errors import ApiError, BadArguments, ClusterReset, NoAuth, NoNode, RequestTooLarge, SessionExpired
from coord_protocol.jute import Record
from coord_protocol.paths import join
from coord_protocol.records import EventType
from coord_protocol.requests import OpCode
from coord_protocol.turns import (
    UNLIMITED,
    ContendRequest,
    FirstContenderRequest,
    FirstContenderResponse,
    TurnRequest,
    TurnResponse,
    parse_contender,
)

Layout = Literal["kazoo", "curator"]

Deletion = Callable[[str], Awaitable[None]]
"""Function that deletes the znode at a path."""


class Kind(NamedTuple):
    """The form of a contender's name: the library whose names it follows, and the marker before its number."""

    layout: Layout
    marker: str

    mark: str = ""
    """First hex digits of the unique part, by which `coord.admin` recognizes the recipe."""

    permits: int = 1
    """Number of holders at a time, as the marker states it; `UNLIMITED` for readers."""


EXCLUSIVE: Final[dict[Layout, Kind]] = {"kazoo": Kind("kazoo", "__lock__"), "curator": Kind("curator", "lock-")}
READER: Final = Kind("kazoo", "__rlock__", permits=UNLIMITED)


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
        return permits_of(self.znode) == UNLIMITED


class OwnContender:
    """This client's znode in the queue of the lock `lock`. `wait_for_turn` creates it.

    `name` is the znode's data, which other clients see. `unique`: 32 hex digits, random by default.
    """

    def __init__(self, client: BaseClient, lock: str, kind: Kind, name: str, unique: str = "") -> None:
        require_type("name", name, str)
        self.lock = lock
        self.name = name
        self.unique = unique or kind.mark + client.session.unique_name()[len(kind.mark) :]
        start = self.unique if kind.layout == "kazoo" else f"_c_{uuid.UUID(self.unique, version=4)}-"
        self.prefix = join(lock, start + kind.marker)
        """Path of the znode without its sequence number."""
        self.session_id = NO_SESSION
        """Session that owns the znode at `path`."""
        self.path = ""
        """Path of the znode; "" until the client knows it."""
        self.token = 0
        """Fencing token: the zxid of the znode's creation."""
        self.version = 0
        """Version of the znode at the grant."""
        self.changed = Watch()
        """Fires when another client changes or deletes the znode. `wait_for_turn` replaces this object."""
        self._may_exist = False
        """Whether the client has asked for the znode, and does not know that it is absent. A refusal is no proof."""
        self._client = client
        self._full = client.session.chroot.to_server(self.prefix)

    async def wait_for_turn(self, *, until: float = inf) -> bool:
        """Wait until this znode holds the lock. Return False if the server shows another holder at the time `until`.

        Before the call returns True, the client's copies in memory catch up (`coord_client._session.copies`).

        The znode is created again if its session expires, or if another client deletes it. Once a server has answered,
        the wait continues through outages. Raises `ClusterReset`, and `ExtensionUnavailable` on ZooKeeper's servers.
        """
        session, has_waited = self._client.session, False
        while True:
            turn = Watch()  # set before the request, because its event may arrive together with the reply
            session.watches.arm_for_connection(EventType.TURN, self._full, turn)
            try:
                is_holder = await self._ask()
                if is_holder is False:
                    if anyio.current_time() >= until:
                        if has_waited:  # a server that is cut off from the others still answers reads for a moment
                            await session.require_answer(self.lock)
                        return False
                    has_waited = True
                    is_holder = await self._wait(turn, until)
                if is_holder:
                    has_waited = True
                    await session.update_copies(self.lock)
                if is_holder and not self.changed.has_fired and self.session_id == session.session_id:
                    return True
            except ClusterReset:
                raise
            except SessionExpired:
                continue
            except TEMPORARY:
                if not has_waited:
                    raise
                await anyio.sleep(RETRY_PAUSE)
            finally:
                turn.cancel()

    async def _ask(self) -> bool | None:
        """Create the znode if it is absent, and watch it. Return whether it holds, or None to ask again."""
        session = self._client.session
        await session.wait_connected()
        await session.require_extensions(f"{self.lock}: this recipe needs coord's servers")
        self.changed.cancel()
        self.changed = Watch()
        if self.path and self.session_id == session.session_id:
            return await self._send(OpCode.TURN, TurnRequest(self._full, watch=True), self.changed)
        self._may_exist, self.path = True, ""
        record = ContendRequest(self._full, self.name.encode(), self._client.default_acl, session.chroot.path)
        try:
            return await self._send(OpCode.CONTEND, record, self.changed)
        except RequestTooLarge:
            raise
        except BadArguments:
            raise BadArguments(self.lock, NO_SEQUENCE_NUMBER) from None
        except NoAuth:
            for path in "/", self.lock:
                if await self._client.exists(path) is None:
                    raise not_creatable(path, session.chroot) from None
            raise

    async def _send(self, opcode: OpCode, record: Record, watch: Watch | None) -> bool | None:
        """Send a request whose reply is a `TurnResponse`. Return the same as `_ask`."""
        session = self._client.session
        request = Request(opcode, record.encode(), self._full, is_repeatable=True, watch=watch)
        session_id = session.session_id
        try:
            answer = TurnResponse.decode((await session.call(request)).frame, ANSWER_OFFSET)
        except NoNode:
            self._forget()
            return None
        if session.session_id != session_id:  # the answer may be about either session
            self.path = ""
            return None
        self.session_id = session_id
        self.path, self.token, self.version = answer.path(self.prefix), answer.czxid, answer.version
        return answer.is_holder

    async def _wait(self, turn: Watch, until: float) -> bool:
        """Return True at the grant. Return False at `until`, at the connection's end, or at a change of the znode."""

        def stop_waiting(event: WatchEvent) -> None:
            end_early(turn, event.zxid)

        self.changed.add_callback(stop_waiting)
        with anyio.CancelScope(deadline=until):
            return (await turn.wait()).type is EventType.TURN
        return False

    async def leave(self, delete: Deletion | None = None) -> None:
        """Delete the znode: now if possible, otherwise in the background as soon as possible. Never raises.

        `delete` replaces the plain deletion.
        """
        self.changed.cancel()
        if self._may_exist:
            await clean_up(self._client, partial(self.try_leave, delete))

    async def try_leave(self, delete: Deletion | None = None) -> None:
        """Make one attempt to delete the znode, if it exists. Raises the error of any request that fails."""
        self.changed.cancel()
        while self._may_exist and not self.path:
            await self._send(OpCode.TURN, TurnRequest(self._full, watch=False), None)
        if self.path and self.session_id == self._client.session_id:
            with suppress(NoNode):
                await (delete or self._client.delete)(self.path)
        self._forget()

    def _forget(self) -> None:
        self._may_exist, self.path = False, ""


def loss_mark(znode: str) -> Set:
    """Return the operation that precedes the deletion of a holder's own znode, if the holder has lost its grant.

    Without this write in the same transaction, the history could not tell the loss from a release.
    """
    return Set(znode, b"")


async def leave_to(client: BaseClient, lock: str, ours: str, *, successor: str) -> None:
    """Delete our znode `ours` so that the contender with the znode `successor` becomes the first.

    One transaction deletes our znode and all znodes between ours and the successor's. The skipped contenders join the
    queue again when they notice the deletion; none of them has held the lock. Contenders behind the successor keep
    their places. If the successor has left the queue, or the transaction is refused, only our znode is deleted.
    """
    while True:
        znodes = await _read_queue(client, lock)
        if ours not in znodes:
            return
        behind = znodes[znodes.index(ours) + 1 :]
        if successor not in behind:
            break
        # From the last to the first, so that kazoo learns of its own deletion before the deletions ahead.
        deletes = [Delete(znode) for znode in reversed(behind[: behind.index(successor)])]
        try:
            await client.transaction(*deletes, Delete(ours), Check(successor))
            return
        except NoNode as error:
            if error.op_index == len(deletes):
                return
            # Otherwise another contender has left in the meantime: read the queue again.
        except ApiError:
            break
    await client.delete(ours)


async def first_contender(client: BaseClient, lock: str) -> Contender | None:
    """Return the oldest holder of a lock, or None if the lock is free."""
    session, full = client.session, client.session.chroot.to_server(lock)
    await session.require_extensions(f"{lock}: this recipe needs coord's servers")
    while True:
        request = Request(OpCode.FIRST_CONTENDER, FirstContenderRequest(full).encode(), full, is_repeatable=True)
        try:
            name = FirstContenderResponse.decode((await session.call(request)).frame, ANSWER_OFFSET).name
        except NoNode:
            return None
        if not name:
            return None
        for contender in await _read_contenders(client, [join(lock, name)]):
            return contender


async def holders_of(client: BaseClient, lock: str) -> list[Contender]:
    """Return the holders of a lock, the oldest first."""
    while (first := await first_contender(client, lock)) is not None:
        if permits_of(first.znode) == 1:  # the queue may be long, and is not read
            return [first]
        queue = await _read_queue(client, lock)
        count = 0
        while count < len(queue) and count < permits_of(queue[count]) == permits_of(queue[0]):
            count += 1
        if holders := await _read_contenders(client, queue[:count]):
            return holders
    return []


async def contenders_of(client: BaseClient, lock: str) -> list[Contender]:
    """Return the holders of a lock, and then the waiting clients in the order of the queue."""
    return await _read_contenders(client, await _read_queue(client, lock))


def permits_of(znode: str) -> int:
    """Return the number of permits in the name of a contender's znode."""
    parsed = parse_contender(znode)
    assert parsed is not None, "the znode is a contender"
    return parsed[1]


async def _read_queue(client: BaseClient, lock: str) -> list[str]:
    """Return the znodes of all contenders, in the order of the queue."""
    try:
        names = await client.get_children(lock)
    except NoNode:
        return []
    numbered = sorted((parsed[0], name) for name in names if (parsed := parse_contender(name)) is not None)
    return [join(lock, name) for _, name in numbered]


async def _read_contenders(client: BaseClient, znodes: list[str]) -> list[Contender]:
    """Read the contenders with these znodes. Deleted znodes are skipped."""
    found = []
    for znode in znodes:
        with suppress(NoNode):
            data, stat = await client.get(znode)
            found.append(Contender(data.decode(errors="replace"), stat.czxid, znode, stat.ephemeral_owner))
    return found
