"""A semaphore: a limited number of clients can hold a permit at the same time.

    async with Semaphore(client, "/downloads", 4, name="worker 7", timeout=30) as permit:
        ...                                    # cancelled before another client can get our permit

The layout is the same as in kazoo's `Semaphore`, so kazoo's clients can use the same semaphore. Each permit in use is
an ephemeral child of the path.
Fairness: clients that want a permit wait in a queue at `<path>-__lock__`, and only the first client in the queue may
take a permit. Our client takes the permit and leaves the queue in one transaction. So a client that was delayed and has
lost its place in the meantime cannot take a permit.

If the session is lost, the body is cancelled before another client can get the permit, and `LockLost` is raised after
it (`coord_client.recipes.holding`). If the reply to the transaction is lost, we check whether the permit exists. A
client that stops waiting leaves neither a permit nor a place in the queue behind
(`coord_client.recipes._common.contenders`).

The data of the znode at the path is the number of permits, as text. A client with another number gets `PermitsDiffer`.
Text that is not a number is ignored, as in kazoo. To change the number, delete the znode while no permit is in use.
If this recipe has created the znode, the servers delete it some time after the last permit.
"""

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import create_in_containers
from coord_client._operations.transaction import Create, Delete
from coord_client.recipes._common.contenders import ContenderNode
from coord_client.recipes._common.queueing import LOCK_RULES, QUEUE_SUFFIX, Contender, ContenderQueue, read_contenders
from coord_client.recipes.holding import Held, Lockable
from coord_protocol.arguments import require_optional_seconds, require_type
from coord_protocol.errors import (
    BadVersion,
    ConnectionLost,
    LocalProtocolError,
    NodeExists,
    NoNode,
    PermitsDiffer,
    RequestTimeout,
)
from coord_protocol.paths import join


class Semaphore(Lockable[Held]):
    """A limited number of permits; see the module docstring.

    Tasks and threads may share the object, and each gets its own permit. A task or thread that holds all permits and
    asks for another gets `LocalProtocolError`. Acquiring also raises `PermitsDiffer`.

    `client` is an open client, and `path` is the semaphore's znode. `permits` is the number of holders at a time, and
    must be the same for all clients. `name`, `timeout` and `margin` are the same as for `Lock`.
    """

    def __init__(
        self,
        client: BaseClient,
        path: str,
        permits: int,
        *,
        name: str | None = None,
        timeout: float | None = None,
        margin: float = 0.0,
    ) -> None:
        require_type("permits", permits, int)
        require_optional_seconds(timeout=timeout)
        if permits < 1:
            raise LocalProtocolError(f"{path}: a semaphore needs at least 1 permit, not {permits}")
        self.permits = permits
        self._znodes = _Permits(client, path, permits)
        super().__init__(client, path, self._znodes, Held, name=name, timeout=timeout, margin=margin, permits=permits)

    async def holders(self) -> list[Contender]:
        """Clients that hold a permit, in the order in which they got it."""
        holders = await read_contenders(self._client, self.path, await self._znodes.taken())
        return sorted(holders, key=lambda holder: holder.token)

    async def waiting(self) -> list[Contender]:
        """Clients that wait for a permit, in queue order."""
        return await self._znodes.queue.contenders()


class _Permits:
    """The znodes of a semaphore: its permits, and the queue of the clients that wait for a permit."""

    def __init__(self, client: BaseClient, path: str, permits: int) -> None:
        self.path = path
        self.permits = permits
        self.queue = ContenderQueue(client, path + QUEUE_SUFFIX, LOCK_RULES["kazoo"])
        self._client = client

    def new_contender(self, name: str) -> ContenderNode:
        """Return the znode of a permit, which is not created yet."""
        return ContenderNode(self._client, self.path, self._client.session.unique_name(), name)

    async def taken(self) -> list[str]:
        """Return the znode names of the permits in use."""
        try:
            return await self._client.get_children(self.path)
        except NoNode:
            return []

    async def first(self) -> Contender | None:
        """Return one of the holders, or None if no permit is in use."""
        for name in sorted(await self.taken()):
            for holder in await read_contenders(self._client, self.path, [name]):
                return holder
        return None

    async def wait_for_turn(self, node: ContenderNode, *, may_wait: bool) -> bool:
        """Acquire the permit `node`. Without `may_wait`, return False at once if no permit is free."""
        await self._ensure_permit_count()
        place = self.queue.new_contender(node.name)
        try:
            while await self.queue.wait_for_turn(place, may_wait=may_wait):
                if await self._wait_for_permit(place, may_wait=may_wait):
                    if await self._take(place, node):
                        return True
                elif not may_wait:
                    return False
            return False
        finally:
            await place.leave()

    async def _ensure_permit_count(self) -> None:
        """Ensure that the number of permits is stored in the znode, and that it equals `self.permits`."""
        while True:
            try:
                await self._store_or_compare(str(self.permits).encode())
                return
            except (NodeExists, BadVersion):
                continue  # another client wrote it first
            except (ConnectionLost, RequestTimeout) as error:
                if error.definite:
                    raise

    async def _store_or_compare(self, number: bytes) -> None:
        try:
            stored, stat = await self._client.get(self.path)
        except NoNode:
            # Servers only delete a container that has had a child, and we may stop before we take a permit.
            child = join(self.path, "new")
            container = Create(self.path, number, automatic=True)
            await create_in_containers(self._client, container, Create(child), Delete(child))
            return
        if not stored:  # kazoo creates the znode first and then writes the number
            await self._client.set(self.path, number, stat.version)
        elif stored != number and stored.isdigit():
            raise PermitsDiffer(
                f"{self.path}: the existing semaphore has {stored[:20].decode()} permits, not {self.permits}"
            )

    async def _wait_for_permit(self, place: ContenderNode, *, may_wait: bool) -> bool:
        """Wait until a permit is free. Only the first client of the queue does this.

        Return False if another client changes or deletes our znode in the queue, or if no permit is free and we
        may not wait.
        """
        while True:
            try:
                taken, change = await self._client.get_children_and_watch(self.path)
            except NoNode:
                await self._ensure_permit_count()
                continue
            if len(taken) < self.permits or not may_wait:
                change.cancel()
                if taken:
                    await self._ensure_permit_count()  # the znode may have been created again with another count
                return len(taken) < self.permits
            if not await place.wait_for(change):
                return False

    async def _take(self, place: ContenderNode, permit: ContenderNode) -> bool:
        """Exchange our place in the queue for a permit. Return False if our place or the path no longer exists."""
        assert place.znode is not None, "the first contender of the queue has a znode"
        permit.session_id = place.session_id
        exchange = self._client.transaction(Delete(place.znode))
        try:
            await exchange.create(permit.path, permit.name.encode(), ephemeral=True).commit()
        except NoNode as error:
            if error.op_index == 0:
                place.forget()
            return False
        except (ConnectionLost, RequestTimeout) as error:
            if error.definite:
                raise
            await permit.find()
            if permit.znode is None:
                return False
        else:
            permit.znode = permit.path
        place.forget()
        return await permit.watch()
