"""The znodes of a semaphore, which is a lock with permits.

The layout is the same as in kazoo's `Semaphore`, so kazoo's clients can use the same semaphore. Each permit in use is
an ephemeral child of the path, whose name has 32 hex digits. Other children are not counted, so semaphores can be
nested. kazoo's clients count all children.
Fairness: clients that want a permit wait in a queue at `<path>-__lock__`, and only the first client in the queue may
take a permit. Our client takes the permit and leaves the queue in one transaction. So a client that was delayed and has
lost its place in the meantime cannot take a permit.

A client that stops waiting leaves neither a permit nor a place in the queue behind
(`coord_client.recipes._common.own_znode`).

The data of the znode at the path is the number of permits, as text. A client with another number gets `ValueError`.
Text that is not a number is ignored, as in kazoo. If this recipe has created the znode, the servers delete it some time
after the last permit.
"""

from contextlib import suppress

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent
from coord_client._operations.transaction import Delete
from coord_client._runtime.concurrency import for_each
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client.recipes._common.marks import PERMIT_NAME
from coord_client.recipes._common.own_znode import OwnZnode
from coord_client.recipes._common.queueing import LOCK_RULES, QUEUE_SUFFIX, Contender, ContenderQueue, read_contenders
from coord_protocol.errors import BadVersion, NoAuth, NoNode
from coord_protocol.paths import join
from coord_protocol.requests import GetDataRequest, GetDataResponse, OpCode


class Permits:
    """The znodes of a semaphore: its permits, and the queue of the clients that wait for a permit."""

    def __init__(self, client: BaseClient, path: str, permits: int) -> None:
        self.path = path
        self.permits = permits
        self.queue = ContenderQueue(client, path + QUEUE_SUFFIX, LOCK_RULES["kazoo"])
        self._client = client
        self._number = str(permits).encode()
        self._known: set[str] = set()
        """Names of the permits in the latest list of the children."""

    def new_contender(self, name: str) -> OwnZnode:
        """Return the znode of a permit, which is not created yet."""
        client = self._client
        return OwnZnode(client, Parent(self.path, self._number), client.session.unique_name(), name, sequential=False)

    async def taken(self) -> list[str]:
        """Return the znode names of the permits in use."""
        try:
            return await self._permits_among(await self._client.get_children(self.path))
        except NoNode:
            return []

    async def holders(self) -> list[Contender]:
        """Return the clients that hold a permit, in the order in which they got it."""
        holders = await read_contenders(self._client, self.path, await self.taken())
        return sorted(holders, key=lambda holder: holder.token)

    async def contenders(self) -> list[Contender]:
        """Return the holders, and then the clients that wait for a permit."""
        return [*await self.holders(), *await self.queue.contenders()]

    async def first(self) -> Contender | None:
        """Return one of the holders, or None if no permit is in use."""
        for name in await self.taken():
            for holder in await read_contenders(self._client, self.path, [name]):
                return holder
        return None

    async def wait_for_turn(self, permit: OwnZnode, /, *, until: float) -> bool:
        """Acquire `permit`. Return False if the server shows no free permit at the time `until`."""
        place, read = self.queue.new_contender(permit.holder), self._new_read()
        try:
            is_first = await self.queue.join(place, read) == []
            # The count is valid for the first contender, because it was read after the queue. Other contenders read it
            # to learn at once if the number of permits differs.
            children = await self._count_children(read)
            if is_first and children < self.permits and await self._take(place, permit):
                return True
            while await self.queue.wait_for_turn(place, until=until):
                is_last_try = anyio.current_time() >= until
                if await self._wait_for_permit(place, until):
                    if await self._take(place, permit):
                        return True
                elif is_last_try:
                    return False
            return False
        finally:
            await place.leave()

    def _new_read(self) -> Request:
        full = self._client.session.chroot.to_server(self.path)
        return Request(OpCode.GET_DATA, GetDataRequest(full, watch=False).encode(), full, is_repeatable=True)

    async def _count_children(self, read: Request) -> int:
        """Call a `_new_read`, and return the number of children of the semaphore's znode. Raises `ValueError`."""
        try:
            stored = GetDataResponse.decode((await self._client.session.call(read)).frame, ANSWER_OFFSET)
            if not stored.data:  # kazoo creates the znode first and then writes the number
                await self._client.set(self.path, self._number, stored.stat.version)
        except NoNode:
            return 0
        except BadVersion:  # another client has written its number first
            return await self._count_children(self._new_read())
        if stored.data and stored.data != self._number and stored.data.isdigit():
            raise ValueError(
                f"{self.path}: the existing semaphore has {stored.data[:20].decode()} permits, not {self.permits}"
            )
        return stored.stat.num_children

    async def _wait_for_permit(self, place: OwnZnode, until: float) -> bool:
        """Wait until a permit is free. Only the first client of the queue does this.

        Return False if another client changes or deletes our znode in the queue, or at the time `until`.
        """
        while await self._count_children(self._new_read()) >= self.permits:
            with suppress(NoNode):
                names, watch = await self._client.get_children_and_watch(self.path)
                try:
                    if len(names) < self.permits or len(await self._permits_among(names)) < self.permits:
                        return True
                    if anyio.current_time() >= until or await place.wait_for(watch, until) is None:
                        return False
                finally:
                    watch.cancel()
        return True

    async def _permits_among(self, names: list[str]) -> list[str]:
        """Return the permits among the children. A nested recipe may have a permit's name, but is not ephemeral."""
        known = {name: name in self._known for name in names if PERMIT_NAME.fullmatch(name)}

        async def look_up(name: str) -> None:
            known[name] = True
            with suppress(NoAuth):
                stat = await self._client.exists(join(self.path, name))
                known[name] = stat is not None and stat.ephemeral_owner != 0

        await for_each([name for name in known if name not in self._known], look_up)
        self._known = {name for name, is_ephemeral in known.items() if is_ephemeral}
        return sorted(self._known)

    async def _take(self, place: OwnZnode, permit: OwnZnode) -> bool:
        """Exchange our place in the queue for a permit. Return False if our place no longer exists."""
        try:
            await permit.create(Delete(place.path))
        except NoNode as error:
            if error.op_index == 1:
                place.forget()
            return False
        place.forget()
        return await permit.watch_soon()
