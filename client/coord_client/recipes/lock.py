"""A distributed lock. Its holder is stopped before another client can get the lock.

    async with client.lock("/locks/report", name="worker 7", timeout=30) as held:
        await client.transaction(held.fence()).set("/report", b"...").commit()

Fairness: clients get the lock in the order in which they asked for it (`coord_client.recipes.queueing`). kazoo's `Lock`
uses the same queue. With `layout="curator"`, the queue is shared with Curator's `InterProcessMutex` instead.

If the session is lost, the body is cancelled before another client can get the lock, and `LockLost` is raised after it
(`coord_client.recipes.holding`). If a reply is lost, the client checks whether its znode exists before it creates
another znode. A client that stops waiting deletes its znode. If the client has no connection at that time, it deletes
the znode in the background after the reconnect (`coord_client.recipes.contenders`).

Do not use this lock on the path of a `ReadWriteLock`: with kazoo's layout it ignores the readers, as kazoo's `Lock`
does. Use `ReadWriteLock.write` there.
"""

from contextlib import AbstractAsyncContextManager
from functools import partial
from types import TracebackType

from coord_client.base_client import BaseClient
from coord_client.recipes.holding import Held, SingleEntry, holding
from coord_client.recipes.queueing import LOCK_RULES, Contender, ContenderQueue, Layout


class Lock:
    """A fair, exclusive lock; see the module docstring. The object can be entered repeatedly, but it is not re-entrant.

    `margin`: seconds before the lock's deadline at which the body is cancelled, for work that takes time to stop.
    `extra_patterns`: further name parts before the number that mark a znode as a contender, as in kazoo's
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
        self.path = path
        self.name = name if name is not None else client.name or ""
        self.timeout = timeout
        """Seconds to wait for the lock; 0: take it only if it is free; None: no limit."""
        self.margin = margin
        self._client = client
        rules = LOCK_RULES[layout]
        self._queue = ContenderQueue(client, path, rules._replace(waits_for=(*rules.waits_for, *extra_patterns)))
        self._entry: SingleEntry[Held] = SingleEntry(f"{path}: this Lock")

    async def __aenter__(self) -> Held:
        """Acquire the lock. Raises `LockTimeout`, `SessionExpired`, `ConnectionLost`; our znode is then deleted."""
        return await self._entry.enter(self._hold())

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        return await self._entry.leave(kind, error, trace)

    def _hold(self) -> AbstractAsyncContextManager[Held]:
        node = self._queue.new_contender(self.name)
        win = partial(self._queue.win, node, self.timeout)
        return holding(self._client, node, win, partial(Held, self.path), margin=self.margin)

    async def contenders(self) -> list[Contender]:
        """All clients in the queue, the holder first. Empty if the lock is free."""
        return await self._queue.contenders()

    async def holder(self) -> Contender | None:
        """Return the current holder, or None if the lock is free."""
        return await self._queue.first()
