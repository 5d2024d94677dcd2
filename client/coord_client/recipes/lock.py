"""A distributed lock. Its holder is stopped before another client can get the lock.

    async with client.lock("/locks/report", name="worker 7", timeout=30) as held:
        print(held.token)                                   # the only holder

    async with client.lock("/locks/report", shared=True):   # a reader: holds the lock together with other readers
        ...

    async with client.lock("/locks/downloads", permits=4):  # a semaphore: one of at most four holders
        ...

`acquire()` and `release()` hold the lock without a block, across tasks and threads.

Fairness: all clients wait in one queue, in the order in which they asked (`coord_client.recipes._common.queueing`). A
*reader*, which has `shared=True`, waits for the writers before it. Each other client is a *writer*, and waits for all
clients before it. Readers that arrive after a waiting writer wait for that writer, so writers do not starve. A writer's
token is higher than the tokens of all earlier holders.

If the session is lost, the body is cancelled before another client can get the lock, and `LockLost` is raised after it
(`coord_client.recipes.holding`). A client that stops waiting deletes its znode. If the client has no connection at that
time, it deletes the znode in the background after the reconnect (`coord_client.recipes._common.own_znode`).

Permits: the data of the lock's znode is the number of permits, and a client with another number above 1 is refused. To
change the number, delete that znode while no permit is in use (`coord_client.recipes._permits`).

A lock with `permits=1` has other znodes than a lock with more permits, so the two locks do not exclude or refuse each
other. If the number may change from 1 or to 1, give all clients `layout="kazoo-semaphore"` from the start.
"""

from itertools import takewhile
from typing import Final, Literal, get_args

from coord_client._operations.base_client import BaseClient
from coord_client._runtime.misuse import made_by
from coord_client.recipes._common.queueing import LOCK_RULES, READ_RULES, WRITE_RULES, Contender, ContenderQueue
from coord_client.recipes._permits import Permits
from coord_client.recipes.holding import Held, Lockable
from coord_protocol.arguments import require_optional_seconds, require_type

LockLayout = Literal["kazoo", "kazoo-semaphore", "curator", "curator-read-write"]

_WRITERS: Final = {
    "kazoo": WRITE_RULES["kazoo"],
    "curator": LOCK_RULES["curator"],
    "curator-read-write": WRITE_RULES["curator"],
}
_READERS: Final = {"kazoo": READ_RULES["kazoo"], "curator-read-write": READ_RULES["curator"]}


@made_by("client.lock(path)")
class Lock(Lockable[Held]):
    """A fair lock, which `Client.lock` returns.

    The lock is not re-entrant, not even for a reader, because a writer may wait between the reader's two requests. A
    reader cannot become a writer. With several permits, each task or thread gets its own permit.
    """

    def __init__(
        self,
        *,
        client: BaseClient,
        path: str,
        shared: bool,
        permits: int,
        name: str | None,
        timeout: float | None,
        margin: float,
        layout: LockLayout,
        extra_patterns: tuple[str, ...],
    ) -> None:
        require_type("shared", shared, bool)
        require_type("permits", permits, int)
        require_optional_seconds(timeout=timeout)
        self._znodes = znodes = _znodes_of(client, path, layout, extra_patterns, shared=shared, permits=permits)
        super().__init__(
            client, path, znodes, Held, name=name, timeout=timeout, margin=margin, permits=permits, is_shared=shared
        )

    async def holders(self) -> list[Contender]:
        """Return the holders, the oldest first: one writer, several readers, or the owners of permits.

        The list is empty if the lock is free.
        """
        if isinstance(self._znodes, Permits):
            return await self._znodes.holders()
        if (first := await self._znodes.first()) is None:
            return []
        if not first.is_reader:  # the queue may be long, and is not read
            return [first]
        queue = await self._znodes.contenders()
        return list(takewhile(lambda each: each.is_reader, queue)) or queue[:1]

    async def contenders(self) -> list[Contender]:
        """Return the holders, and then the waiting clients in the order of the queue."""
        return await self._znodes.contenders()


def _znodes_of(
    client: BaseClient, path: str, layout: LockLayout, extra_patterns: tuple[str, ...], *, shared: bool, permits: int
) -> ContenderQueue | Permits:
    """Return the znodes by which the clients compete. Raises `ValueError` for arguments that contradict each other."""
    if layout not in get_args(LockLayout):
        raise ValueError(f"{path}: layout must be one of {get_args(LockLayout)}, not {layout!r}")
    if permits < 1:
        raise ValueError(f"{path}: permits must be at least 1, not {permits}")
    if permits > 1 or layout == "kazoo-semaphore":
        if shared:
            raise ValueError(f"{path}: a semaphore has no readers; leave out `shared`")
        if extra_patterns:
            raise ValueError(f"{path}: a semaphore waits for no other locks; leave out `extra_patterns`")
        if layout not in ("kazoo", "kazoo-semaphore"):
            raise ValueError(f"{path}: Curator's locks have no permits; leave out `permits` or `layout`")
        return Permits(client, path, permits)
    if shared and layout not in _READERS:
        raise ValueError(f"{path}: Curator's mutex has no readers; give all clients layout='curator-read-write'")
    rules = (_READERS if shared else _WRITERS)[layout]
    return ContenderQueue(client, path, rules._replace(waits_for=(*rules.waits_for, *extra_patterns)))
