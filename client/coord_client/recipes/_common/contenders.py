"""An ephemeral znode that shows that this client holds a grant, such as a lock, or waits for it.

The difficulty is to know whether the znode exists. The reply to a create may be lost, or the caller may be cancelled
before the reply arrives. So the znode's name starts with a unique prefix. We search for this prefix before we create
another znode, and before we conclude that there is nothing to delete (as Netflix Curator does).

A caller that no longer needs the znode calls `leave`, which never fails: if the znode cannot be deleted now, it is
deleted in the background after the reconnect, or by the server when the session expires.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import create_in_containers
from coord_client._operations.transaction import Check, Create, Op, fencing
from coord_client._session.connection import NO_SESSION
from coord_client._session.watches import Change, WatchEvent
from coord_client.recipes._common.recovery import clean_up
from coord_protocol.arguments import require_type
from coord_protocol.errors import ConnectionLost, NodeExists, NoNode, RequestTimeout
from coord_protocol.paths import join


class ContenderNode:
    """One ephemeral znode of this client below `parent`; see the module docstring.

    `prefix` is the start of the znode's name, and is unique below `parent`. `name` is the znode's data.

    Without `sequence`, `prefix` is the whole name. If other clients may create a znode of the same name, `name` must be
    unique instead, and `ensure_created` raises `NodeExists` while another client's znode exists.

    With `needed`, the znode is created only while that path exists; otherwise `ensure_created` raises `NoNode`.
    With `fence`, the znode is created only while that grant holds; otherwise `ensure_created` raises `LockLost`.

    `also`: further operations for the transaction that creates the znode.

    `fence_path`: a second ephemeral znode below `parent`, with a unique name. It is created together with our znode,
    and deleted before it. A fence needs it if other clients may use the name of our znode later.

    `leave_to` is called with the paths of our znode and of `successor` to delete our znode, if there is a successor.
    """

    def __init__(
        self,
        client: BaseClient,
        parent: str,
        prefix: str,
        name: str,
        *,
        sequence: bool = True,
        needed: str | None = None,
        fence: Check | None = None,
        also: tuple[Op, ...] = (),
        fence_path: str | None = None,
        leave_to: Callable[[str, str], Awaitable[None]] | None = None,
    ) -> None:
        self.path = join(parent, prefix)
        require_type("name", name, str)
        self.name = name
        """Data of the znode: the name of this client, as other clients see it."""
        self.session_id = NO_SESSION
        """Session that owns the znode, or in which its creation was requested; `NO_SESSION` if there is no znode."""
        self.znode: str | None = None
        """Path of the znode; None until the create is confirmed (the znode may exist already)."""
        self.token = 0
        """Fencing token: the zxid of the znode's creation. It is set by `watch`."""
        self.version = 0
        """Version of the znode when `watch` read it."""
        self.successor: str | None = None
        """Znode of the contender that is to be first when this contender leaves; None for the next in the queue."""
        self.fence_path = fence_path
        self._leave_to = leave_to
        self._client = client
        self._parent = parent
        self._prefix = prefix
        self._sequence = sequence
        self._checks = () if needed is None else (Check(needed),)
        self._also = (*also, *fencing(fence))
        self._change: Change | None = None
        self._changed_by_other: str | None = None
        """Description of the change that another client has made to the watched znode; None without a change."""
        self._callbacks: list[Callable[[str], object]] = []

    # Creation.

    async def ensure_created(self) -> str:
        """Create the znode if it does not exist, watch it, and return its path. Missing parents become containers.

        Raises `SessionExpired`, `ConnectionLost`.
        """
        if self.session_id != self._client.session_id:
            self.forget()
        elif self.session_id and self.znode is None:
            await self.find()  # an earlier call has failed, but may have created the znode
        while True:
            if self.znode is None:
                await self._create()
            assert self.znode is not None, "a created znode has a known path"
            if await self.watch():
                return self.znode

    async def watch(self) -> bool:
        """Watch the znode and read its token. Return False if the znode does not exist."""
        assert self.znode is not None, "only a znode with a known path can be watched"
        if self._change is not None and self._changed_by_other is None:
            return True
        try:
            (_, stat), change = await self._client.get_and_watch(self.znode)
        except NoNode:
            self.forget()
            return False
        self._change, self._changed_by_other = change, None
        change.add_callback(self._on_event)
        self.token, self.version = stat.czxid, stat.version
        return True

    async def _create(self) -> None:
        """Create the znode, unless an earlier attempt has created it."""
        while self.znode is None:
            await self._client.session.wait_connected()
            # The create is sent in exactly this session or not at all: there is no checkpoint before it is queued, and
            # requests that wait for a connection fail when the session expires.
            self.session_id = self._client.session_id
            try:
                self.znode = await self._request()
            except (NoNode, NodeExists):
                self.forget()  # `needed` is missing, or the znode is another client's: `find` would have found ours
                raise
            except (ConnectionLost, RequestTimeout) as error:
                if error.definite:
                    raise
                await self.find()

    async def _request(self) -> str:
        data = self.name.encode()
        create = Create(self.path, data, ephemeral=True, sequence=self._sequence)
        more = [] if self.fence_path is None else [Create(self.fence_path, ephemeral=True)]
        if others := (*self._checks, *more, *self._also):
            return await create_in_containers(self._client, create, *others)
        with suppress(NoNode):
            return await self._client.create(self.path, data, ephemeral=True, sequence=self._sequence)
        return await create_in_containers(self._client, create, is_parent_missing=True)

    async def find(self) -> None:
        """Search for the znode after the reply to its create was lost."""
        # The sync is needed because the new server may lag behind the server that received the create.
        await self._client.sync(self._parent)
        try:
            if not self._sequence:
                data, stat = await self._client.get(self.path)
                if data == self.name.encode() and stat.ephemeral_owner == self.session_id:
                    self.znode = self.path
                return
            children = await self._client.get_children(self._parent)
        except NoNode:
            return
        ours = [child for child in children if child.startswith(self._prefix)]
        if ours:
            self.znode = join(self._parent, ours[0])

    def forget(self) -> None:
        """Record that the znode does not exist: `ensure_created` then creates a new znode, and `leave` does nothing."""
        self.znode = None
        self.session_id = NO_SESSION
        self.unwatch()

    def unwatch(self) -> None:
        """Stop watching the znode, so that our own changes are not reported as changes by another client."""
        if self._change is not None:
            self._change.cancel()
            self._change = None

    # Changes by other clients.

    def add_callback(self, callback: Callable[[str], object]) -> None:
        """Have `callback` called with a description when another client changes or deletes the watched znode.

        If that has happened already, `callback` is called at once.
        """
        self._callbacks.append(callback)
        if self._changed_by_other is not None:
            callback(self._changed_by_other)

    async def wait_for(self, change: Change) -> bool:
        """Wait for `change`, which concerns another znode. Return False if our own znode changes first."""
        scope = anyio.CancelScope()

        def stop_waiting(_: str) -> None:
            scope.cancel()

        self.add_callback(stop_waiting)
        try:
            with scope:
                await change.wait()
                return True
            return False
        finally:
            self._callbacks.remove(stop_waiting)
            change.cancel()

    async def keep_until_changed(self) -> None:
        """Call `ensure_created`, and wait until another client changes or deletes the znode."""
        await self.ensure_created()
        assert self._change is not None, "`ensure_created` sets a watch"
        await self._change.wait()

    def _on_event(self, event: WatchEvent) -> None:
        self._changed_by_other = f"another client changed its znode: {event.type.name}"
        for callback in self._callbacks:
            callback(self._changed_by_other)

    # Removal.

    async def leave(self) -> None:
        """Delete the znode: now if possible, otherwise in the background as soon as possible."""
        self.unwatch()
        if self.session_id:
            await clean_up(self._client, self.try_leave)

    async def try_leave(self) -> None:
        """Make one attempt to delete the znode, if it exists. Raises the error of any request that fails."""
        if self.session_id and self.session_id == self._client.session_id:
            if self._changed_by_other is not None and self._checks:
                self.znode = None  # another client may have taken the name since: `find` checks it
            if self.znode is None:
                await self.find()
            if self.fence_path is not None and (self.znode or self._changed_by_other):
                with suppress(NoNode):
                    await self._client.delete(self.fence_path)
            if self.znode is not None:
                with suppress(NoNode):
                    await self._delete()
        self.forget()

    async def _delete(self) -> None:
        assert self.znode is not None, "only a znode with a known path can be deleted"
        znode = self.znode
        if self.successor is not None:
            assert self._leave_to is not None, "only a contender in a queue can have a successor"
            await self._leave_to(znode, self.successor)
            return
        if not self._sequence:
            self.znode = None  # if the reply is lost, a znode of this name may be another client's: `find` checks it
        await self._client.delete(znode)
