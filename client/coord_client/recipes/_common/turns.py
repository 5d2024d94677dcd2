"""Let clients take turns if they compete for one write, as the writers of a counter or the consumers of a queue do.

Without turns, all clients try at once, one succeeds, and the others try again. So each write costs as many requests as
there are clients. With turns, the clients wait in a queue at `<path>-__lock__`, and only the first client tries.

Only cost and delay depend on the queue: each write still has its own condition. A client that cannot use the queue, for
example because of an ACL, works without it. So does a client of ZooKeeper, where each turn would list the whole queue.
"""

from typing import Final, Self

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Delete, Op
from coord_client._runtime.retry import RETRY_PAUSE, TEMPORARY
from coord_client.recipes._common.queueing import LOCK_RULES, QUEUE_SUFFIX, ContenderQueue
from coord_protocol.errors import ApiError, NoNode

FIRST_PATIENCE: Final = 1.0
"""Seconds after which a client tries although it is not the first, because the first client may be frozen. The time
doubles with each further wait, up to the session timeout."""


class Turn:
    """The place of one call in the queue for `path`. The call joins the queue at its first `wait`."""

    def __init__(self, client: BaseClient, path: str) -> None:
        self._client = client
        self._queue = ContenderQueue(client, path + QUEUE_SUFFIX, LOCK_RULES["kazoo"])
        self._place = self._queue.new_contender(client.name)
        self._is_usable = True
        self._patience = FIRST_PATIENCE
        self.is_first = False
        """Whether it is this call's turn."""

    @property
    def is_available(self) -> bool:
        """Whether the queue can be used."""
        return self._is_usable and self._client.session.has_extensions

    async def wait(self) -> None:
        """Wait until it is this call's turn, or until its patience has ended. Needs `is_available`."""
        if self.is_first:
            return
        with anyio.move_on_after(self._patience):
            try:
                self.is_first = await self._queue.wait_for_turn(self._place)
            except TEMPORARY:
                await anyio.sleep(RETRY_PAUSE)  # the caller's next request reports a lasting error
            except ApiError:
                self._is_usable = False
        self._patience = min(2 * self._patience, self._client.session.timeout)

    async def commit(self, *operations: Op, home: str) -> None:
        """Commit `operations` exactly once, and end the turn in the same transaction, which saves the next client the
        time of a write. Raises the errors of `IdempotentCommits.commit`."""
        if self.is_first and (znode := self._place.znode) is not None:
            try:
                await self._client.receipts.commit(*operations, Delete(znode), home=home)
                self._place.forget()
                return
            except NoNode as error:
                if error.op_index != len(operations):  # otherwise our place was deleted, which does no harm
                    raise
        await self._client.receipts.commit(*operations, home=home)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._place.leave()
