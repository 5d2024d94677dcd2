"""An ephemeral znode that shows that this client holds a grant, waits for a grant, or is a member of a group.

The caller may be cancelled before the reply to the create arrives, and ZooKeeper may lose that reply. So the znode's
name begins with a unique prefix. We search for this prefix before we create another znode, and before we conclude that
there is nothing to delete (as Netflix Curator does).

A caller that no longer needs the znode calls `leave`, which never fails: if the znode cannot be deleted now, it is
deleted in the background after the reconnect, or by the server when the session expires.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from math import inf

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, commit_below
from coord_client._operations.transaction import Create, Op, Set
from coord_client._runtime.retry import retry_forever
from coord_client._session.connection import NO_SESSION
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.watches import Watch, WatchEvent
from coord_client.recipes._common.ranges import Range, read_range
from coord_client.recipes._common.recovery import clean_up
from coord_protocol.arguments import require_type
from coord_protocol.errors import ApiError, ConnectionLost, CoordError, NoNode
from coord_protocol.paths import join
from coord_protocol.records import EventType
from coord_protocol.requests import GetDataRequest, GetDataResponse, OpCode

Deletion = Callable[[str], Awaitable[None]]
"""Function that deletes the znode at a path."""


class Presence(Enum):
    """What the client knows about its znode."""

    ABSENT = auto()

    REQUESTED = auto()
    """A create was sent, and its outcome is unknown."""

    CREATED = auto()


class OwnZnode:
    """One ephemeral znode of this client below `parent`; see the module docstring.

    `prefix` is unique below `parent`. It is the znode's whole name, unless the znode is `sequential`. `holder` is the
    znode's data: the name of this client, as other clients see it.
    """

    def __init__(self, client: BaseClient, parent: Parent, prefix: str, holder: str, *, sequential: bool) -> None:
        require_type("name", holder, str)
        self.prefix_path = join(parent.path, prefix)
        self.holder = holder
        self.presence = Presence.ABSENT
        self.session_id = NO_SESSION
        """Session in which the create was sent; `NO_SESSION` while the znode is absent."""
        self.path = ""
        """Path of the znode; "" until it is created."""
        self.token = 0
        """Fencing token: the zxid of the znode's creation."""
        self.version = 0
        """Version of the znode, as far as this client knows it."""
        self.disturbance: str | None = None
        """Description of the change that another client has made to the watched znode; None without a change."""
        self._client = client
        self._parent = parent
        self._prefix = prefix
        self._is_sequential = sequential
        self._watch: Watch | None = None
        self._callbacks: list[Callable[[str], object]] = []

    # Creation.

    async def create(self, *also: Op, then: Sequence[Request] = ()) -> None:
        """Create the absent znode and its missing parents, in one transaction with `also`. It is not watched yet.

        `then`: see `commit_below`. Raises `SessionExpired`, `OperationTimeout`, and the errors of `also`.
        """
        session = self._client.session
        create = Create(self.prefix_path, self.holder.encode(), ephemeral=True, sequence=self._is_sequential)
        while self.presence is Presence.ABSENT:
            await session.wait_connected()
            # The create is sent in exactly this session or not at all: there is no checkpoint before it is queued, and
            # writes that wait for a connection fail when the session expires.
            self.presence, self.session_id = Presence.REQUESTED, session.session_id
            try:
                results, zxid = await commit_below(self._client, self._parent, [create, *also], then=then)
            except ConnectionLost as error:
                if error.definite or session.has_extensions:
                    raise
                await self._find()
            except ApiError:
                self.forget()
                raise
            else:
                self.presence, self.path, self.token, self.version = Presence.CREATED, str(results[0]), zxid, 0

    async def ensure_created(self) -> None:
        """Create the znode if it does not exist in this session, and watch it. Raises the errors of `create`."""
        if self.session_id != self._client.session_id:
            self.forget()
        elif self.presence is Presence.REQUESTED:
            await self._find()
        while True:
            await self.create()
            if await self.watch():
                return

    async def _find(self) -> None:
        """Learn whether the requested znode exists."""
        client, parent = self._client, self._parent.path
        await client.sync(parent)  # the new server may lag behind the server that received the create
        if self._is_sequential:
            wanted = Range(parent, 1, is_descending=True, containing=(self._prefix,))
            found = [join(parent, name) for name in await read_range(client, wanted) if name.startswith(self._prefix)]
        else:
            stat = await client.exists(self.prefix_path)
            found = [self.prefix_path] if stat is not None and stat.ephemeral_owner == self.session_id else []
        if found:
            self.presence, self.path = Presence.CREATED, found[0]
        else:
            self.forget()

    def forget(self) -> None:
        """Record that the znode does not exist."""
        self.presence, self.session_id, self.path = Presence.ABSENT, NO_SESSION, ""
        self.unwatch()

    # Changes by other clients.

    async def watch(self) -> bool:
        """Watch the created znode, and read its token and version. Return False if the znode does not exist."""
        if self._watch is not None and self.disturbance is None:
            return True
        try:
            (_, stat), watch = await self._client.get_and_watch(self.path)
        except NoNode:
            self.forget()
            return False
        self.unwatch()
        self._watch, self.disturbance = watch, None
        watch.add_callback(self._on_event)
        self.token, self.version = stat.czxid, stat.version
        return True

    async def watch_soon(self) -> bool:
        """Like `watch`, directly after `create`. On coord, the caller does not wait for the round trip.

        A change before the watch is reported like a later change. ZooKeeper's reply to the create has no token.
        """
        session = self._client.session
        if not session.has_extensions:
            return await self.watch()
        self.unwatch()
        self._watch, self.disturbance = Watch(), None
        self._watch.add_callback(self._on_event)
        full = session.chroot.to_server(self.path)
        body = GetDataRequest(full, watch=True).encode()
        read = Request(OpCode.GET_DATA, body, full, is_repeatable=True, watch=self._watch)
        session.send_ahead(read)  # before the holder's requests, so that no reply overtakes the event of a loss
        session.start_soon(self._check_watched, read, self._watch)
        return True

    async def _check_watched(self, read: Request, watch: Watch) -> None:
        """Report a change that has happened before `read` has set the watch, unless `unwatch` has cancelled it."""
        if watch.is_cancelled:
            return
        try:
            await retry_forever(partial(self._client.session.call, read))
            if GetDataResponse.decode(read.frame, ANSWER_OFFSET).stat.version == self.version:
                return
            disturbance = _describe(EventType.DATA_CHANGED)
        except NoNode:
            disturbance = _describe(EventType.DELETED)
        except CoordError as error:
            disturbance = f"its znode cannot be watched: {error}"
        if not watch.is_cancelled:
            self._report(disturbance)

    def unwatch(self) -> None:
        """Stop watching the znode, so that our own changes are not reported as changes by another client."""
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None

    def add_callback(self, callback: Callable[[str], object]) -> None:
        """Have `callback` called with a description when another client changes or deletes the watched znode.

        If that has happened already, `callback` is called at once.
        """
        self._callbacks.append(callback)
        if self.disturbance is not None:
            callback(self.disturbance)

    async def wait_for(self, watch: Watch, until: float = inf) -> WatchEvent | None:
        """Wait for `watch`, which concerns another znode.

        Return None at the time `until`, or if our own znode has changed.
        """
        scope = anyio.CancelScope(deadline=until)

        def stop_waiting(_: str) -> None:
            scope.cancel()

        self.add_callback(stop_waiting)
        try:
            with scope:
                event = await watch.wait()
                return event if self.disturbance is None else None
            return None
        finally:
            self._callbacks.remove(stop_waiting)
            watch.cancel()

    async def keep_until_changed(self) -> None:
        """Call `ensure_created`, and wait until another client changes or deletes the znode."""
        await self.ensure_created()
        assert self._watch is not None, "`ensure_created` sets a watch"
        await self._watch.wait()

    def _on_event(self, event: WatchEvent) -> None:
        self._report(_describe(event.type))

    def _report(self, disturbance: str) -> None:
        self.disturbance = disturbance
        for callback in self._callbacks:
            callback(disturbance)

    # Removal.

    async def leave(self, delete: Deletion | None = None) -> None:
        """Delete the znode: now if possible, otherwise in the background as soon as possible."""
        self.unwatch()
        if self.presence is not Presence.ABSENT:
            await clean_up(self._client, partial(self.try_leave, delete))

    async def try_leave(self, delete: Deletion | None = None) -> None:
        """Make one attempt to delete the znode, if it exists. Raises the error of any request that fails."""
        if self.session_id == self._client.session_id:
            if self.presence is Presence.REQUESTED:
                await self._find()
            if self.presence is Presence.CREATED:
                with suppress(NoNode):
                    await (delete or self._client.delete)(self.path)
        self.forget()


def loss_mark(znode: str) -> Set:
    """Return the operation that precedes the deletion of a holder's own znode, if the holder has lost its grant.

    Without this write in the same transaction, the history could not tell the loss from a release.
    """
    return Set(znode, b"")


def _describe(event_type: EventType) -> str:
    return f"another client changed its znode: {event_type.name}"
