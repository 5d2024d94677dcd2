"""A barrier: one client creates and removes it, the other clients wait until it is removed.

    barrier = Barrier(client, "/migration")
    await barrier.create()                 # the client that migrates
    ...
    await barrier.remove()

    await barrier.wait(timeout=60)         # the other clients; raises WaitTimeout after 60 s

The barrier exists while its znode exists, as with kazoo's `Barrier` and Curator's `DistributedBarrier`.

Session expiry: the znode is persistent. The barrier stays until it is removed, even if the client that created it has
died. Waiting clients continue to wait in their next session.
Fairness: all waiting clients continue at the same time; each is notified by one watch event.
"""

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, commit_below
from coord_client._operations.transaction import Check, Create, Delete, fencing
from coord_client._runtime.retry import retry_forever
from coord_client._runtime.timeouts import waiting
from coord_protocol.errors import NoAuth, NodeExists, NoNode, WaitTimeout
from coord_protocol.paths import parent_of

__all__ = ["Barrier"]


class Barrier:
    """A znode for whose removal clients wait; see the module docstring.

    `client` is an open client, and `path` is the barrier's znode. Methods that do not wait for the barrier raise
    `ConnectionLost` if no server is reached in time.
    """

    def __init__(self, client: BaseClient, path: str) -> None:
        self.path = path
        self._client = client

    async def create(self, *, fence: Check | None = None) -> None:
        """Create the barrier if it does not exist, with its missing parents. `fence`: see `Held.fence`."""
        try:
            await commit_below(self._client, Parent(parent_of(self.path)), [Create(self.path), *fencing(fence)])
        except NodeExists:
            return
        except NoAuth:  # servers check the parent's ACL before they look for the znode
            if await self._client.exists(self.path) is None:
                raise

    async def remove(self, *, fence: Check | None = None) -> bool:
        """Remove the barrier. Return False if the barrier did not exist. `fence`: see `Held.fence`."""
        try:
            await self._client.transaction(Delete(self.path), *fencing(fence))
        except NoNode:
            return False
        return True

    async def wait(self, timeout: float | None = None) -> None:
        """Wait until the barrier is removed. Raises `WaitTimeout` after `timeout` seconds; with 0, after one read."""
        problem = f"{self.path}: the barrier was not removed"
        with waiting(timeout, problem):
            if timeout != 0:
                await retry_forever(self._wait_until_removed)
            elif await retry_forever(lambda: self._client.exists(self.path)) is not None:
                raise WaitTimeout(f"{problem} in 0 s")

    async def _wait_until_removed(self) -> None:
        while True:
            stat, watch = await self._client.exists_and_watch(self.path)
            try:
                if stat is None:
                    return
                await watch.wait()
            finally:
                watch.cancel()
