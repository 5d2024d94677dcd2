"""The ephemeral znode by which this client holds a lock or waits for it, and the queue of such znodes.

The server decides whose turn it is (`coord_protocol.locks`). The client creates its znode and asks for its turn in one
request. If the client must wait, it gets one event, with its grant. That watch ends with its connection, so the
client asks again after a reconnect. At its timeout, the client makes a last try, which atomically either gets the lock
or leaves the queue.

The caller may be cancelled before the reply to that request arrives. So the znode's name begins with a unique prefix,
by which the server finds the znode.
"""

import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from math import inf
from typing import Final, Literal, NamedTuple

import anyio

from coord_client._checks import Check
from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import NO_SEQUENCE_NUMBER, Delete, Set, not_creatable
from coord_client._runtime.event_loop import current_clock
from coord_client._runtime.retry import RETRY_PAUSE, TEMPORARY
from coord_client._session.connection import NO_SESSION
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.watches import Watch, WatchEvent, end_early
from coord_client.recipes._common.recovery import clean_up
from coord_protocol.arguments import require_type
from coord_protocol.errors import (
    ApiError,
    BadArguments,
    ClusterReset,
    NoAuth,
    NoNode,
    QuotaExceeded,
    RequestTooLarge,
    SessionExpired,
)
from coord_protocol.jute import Record
from coord_protocol.locks import (
    UNLIMITED,
    ContendRequest,
    FirstContenderRequest,
    FirstContenderResponse,
    LockStatusRequest,
    LockStatusResponse,
    count_holders,
    parse_contender,
)
from coord_protocol.paths import join
from coord_protocol.records import EventType
from coord_protocol.requests import OpCode

Layout = Literal["kazoo", "curator"]

Deletion = Callable[[str], Awaitable[None]]
"""Function that deletes the znode at a path."""


class Kind(NamedTuple):
    """The form of a contender's name: the library whose names it follows, and the marker before its number."""

    layout: Layout
    marker: str

    mark: str = ""
    """The `Mark` with which the unique part of the name begins; "" for a plain lock."""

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


class _Status(Enum):
    """The state of this client's contender, as far as the client knows it."""

    HOLDING = auto()
    WAITING = auto()
    GAVE_UP = auto()
    UNKNOWN = auto()
    """The client must ask the server again."""


class OwnContender:
    """This client's znode in the queue of the lock `lock`. `wait_until_granted` creates it.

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
        self.holder_name = ""
        """Name of the client that held the lock when this contender gave up."""
        self.changed = Watch()
        """Fires when another client changes or deletes the znode. `wait_until_granted` replaces this object."""
        self._may_exist = False
        """Whether the client has asked for the znode, and does not know that it is absent. A refusal is no proof."""
        self._client = client
        self._full = client.session.chroot.to_server(self.prefix)

    @property
    def is_intact(self) -> bool:
        """Whether the znode is unchanged and its session is alive, as far as the client knows."""
        return not self.changed.has_fired and self.session_id == self._client.session_id

    async def wait_until_granted(self, *, until: float = inf) -> bool:
        """Wait until this znode holds the lock. If it does not at the time `until`, delete it and return False.

        Before the call returns True, the client's copies in memory catch up (`coord_client._session.copies`).

        The znode is created again if its session expires, or if another client deletes it. Once a server has answered,
        the wait continues through outages. Raises `ClusterReset`, and `ExtensionUnavailable` on ZooKeeper's servers.
        """
        session = self._client.session
        clock = current_clock()
        has_answer = False
        while True:
            turn = Watch()  # set before the request, because its event may arrive together with the reply
            session.watches.arm_for_connection(EventType.LOCK_GRANTED, self._full, turn)
            try:
                status = await self._ask(gives_up=clock() >= until)
                if status is _Status.GAVE_UP:
                    return False
                has_answer = True
                if status is _Status.WAITING:
                    status = await self._wait(turn, until)
                if status is _Status.HOLDING:
                    await session.update_copies(self.lock)
                    if self.is_intact:
                        return True
            except ClusterReset:
                raise
            except SessionExpired:
                continue
            except TEMPORARY:
                if not has_answer:
                    raise
                await anyio.sleep(RETRY_PAUSE)
            finally:
                turn.cancel()

    async def _ask(self, *, gives_up: bool) -> _Status:
        """Create the znode if it is absent, and watch it. With `gives_up`, keep it only if it holds the lock."""
        session = self._client.session
        await session.wait_connected()
        await session.require_extensions(f"{self.lock}: this recipe needs coord's servers")
        self.changed.cancel()
        self.changed = Watch()
        if self.path and self.session_id == session.session_id and not gives_up:
            return await self._send(OpCode.LOCK_STATUS, LockStatusRequest(self._full, watch=True), self.changed)
        known_path = self.path
        self._may_exist = True
        self.path = ""  # if the znode is gone, the request creates another one
        record = ContendRequest(self._full, self.name.encode(), self._client.default_acl, session.chroot.path, gives_up)
        try:
            return await self._send(OpCode.CONTEND, record, self.changed)
        except RequestTooLarge:
            raise
        except BadArguments:
            raise BadArguments(self.lock, NO_SEQUENCE_NUMBER) from None
        except NoAuth:
            self.path = known_path  # the client may still be allowed to delete it
            for path in "/", self.lock:
                if await self._client.exists(path) is None:
                    raise not_creatable(path, session.chroot) from None
            raise

    async def _send(self, opcode: OpCode, record: Record, watch: Watch | None) -> _Status:
        """Send a request whose reply is a `LockStatusResponse`, and record that reply."""
        session = self._client.session
        request = Request(opcode, record.encode(), self._full, is_repeatable=True, watch=watch)
        session_id = session.session_id
        try:
            answer = LockStatusResponse.decode((await session.call(request)).frame, ANSWER_OFFSET)
        except NoNode:
            self._forget()
            return _Status.UNKNOWN
        if answer.has_given_up:
            self._forget()
            self.holder_name = answer.holder_name
            return _Status.GAVE_UP
        if session.session_id != session_id:  # the answer may be about either session
            self.path = ""
            return _Status.UNKNOWN
        self.session_id = session_id
        self.path, self.token, self.version = answer.path(self.prefix), answer.czxid, answer.version
        return _Status.HOLDING if answer.is_holder else _Status.WAITING

    async def _wait(self, turn: Watch, until: float) -> _Status:
        """Wait for the grant, the time `until`, the connection's end, or a change of the znode."""

        def stop_waiting(event: WatchEvent) -> None:
            end_early(turn, event.zxid)

        self.changed.add_callback(stop_waiting)
        with anyio.CancelScope(deadline=until):
            event = await turn.wait()
            if event.type is EventType.LOCK_GRANTED:
                return _Status.HOLDING
        return _Status.UNKNOWN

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
            await self._look_up()
        if self.path and self.session_id == self._client.session_id:
            with suppress(NoNode):
                await (delete or self._client.delete)(self.path)
        self._forget()

    async def _look_up(self) -> None:
        """Ask for the znode's path, after a request that was refused or whose reply is missing."""
        try:
            await self._send(OpCode.LOCK_STATUS, LockStatusRequest(self._full, watch=False), None)
        except ApiError as error:
            if self.token or isinstance(error, TEMPORARY):
                raise
            self._forget()  # the client may not use this path at all, and has never had a znode there

    def _forget(self) -> None:
        self._may_exist, self.path = False, ""


LOSS_MARK_REFUSALS: Final = (NoAuth, QuotaExceeded)
"""Errors after which a znode is deleted without its `loss_mark`: an ACL or full disks may allow only the deletion."""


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
        count = count_holders([permits_of(znode) for znode in queue])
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
