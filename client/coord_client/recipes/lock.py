"""A distributed lock. Its holder is stopped before another client can get the lock.

    async with client.lock("/locks/report", name="worker 7", timeout=30) as held:
        await client.transaction(held.fence(), Create("/report", b"..."))

`acquire()` and `release()` hold the lock without a block, across tasks and threads.

Fairness: clients get the lock in the order in which they asked for it (`coord_client.recipes._common.queueing`).
kazoo's `Lock` uses the same queue. With `layout="curator"`, the queue is shared with Curator's `InterProcessMutex`
instead.

If the session is lost, the body is cancelled before another client can get the lock, and `LockLost` is raised after it
(`coord_client.recipes.holding`). A client that stops waiting deletes its znode. If the client has no connection at that
time, it deletes the znode in the background after the reconnect (`coord_client.recipes._common.own_znode`).

Do not use this lock on the path of a `ReadWriteLock`: with kazoo's layout it ignores the readers, as kazoo's `Lock`
does. Use `ReadWriteLock.write` there.
"""

from coord_client._operations.base_client import BaseClient
from coord_client.recipes._common.queueing import LOCK_RULES, Contender, ContenderQueue, Layout
from coord_client.recipes.holding import Held, Lockable

__all__ = ["Lock"]


class Lock(Lockable[Held]):
    """A fair, exclusive lock; see the module docstring. Tasks and threads may share the object. It is not re-entrant.

    - `client`: an open client.
    - `path`: the lock's znode. It is created if it does not exist.
    - `name`: shown to other clients; by default the client's name.
    - `timeout`: seconds to wait before `LockTimeout` is raised; 0: take the lock only if it is free; None: no limit.
    - `margin`: seconds before the lock's deadline at which the body is cancelled, for work that takes time to stop.
      The client reserves at least 5 % of the session timeout, or one second if that is less.
    - `layout`: "kazoo" or "curator", the library whose locks can use the same path.
    - `extra_patterns`: further name parts before the number that mark a znode as a contender, as in kazoo's
      `extra_lock_patterns`. Example: "-lock-" of Go's `zk.Lock`, which in turn waits for kazoo's contenders.
    """

    def __init__(
        self,
        client: BaseClient,
        path: str,
        *,
        name: str | None = None,
        timeout: float | None = None,
        margin: float = 0.0,
        layout: Layout = "kazoo",
        extra_patterns: tuple[str, ...] = (),
    ) -> None:
        rules = LOCK_RULES[layout]
        self._queue = ContenderQueue(client, path, rules._replace(waits_for=(*rules.waits_for, *extra_patterns)))
        super().__init__(client, path, self._queue, Held, name=name, timeout=timeout, margin=margin)

    async def contenders(self) -> list[Contender]:
        """All clients in the queue, the holder first. Empty if the lock is free."""
        return await self._queue.contenders()

    async def holder(self) -> Contender | None:
        """Return the current holder, or None if the lock is free."""
        return await self._queue.first()
