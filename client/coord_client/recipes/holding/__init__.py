"""Hold a grant, such as a lock, and stop the work under it before another client can get the grant.

Locks and elections return a `Held`. The client treats the grant as lost before the session can have expired on the
server (`Held.deadline`), or when another client deletes or changes the holder's znode. There are two ways to hold a
grant:

    lock = client.lock("/locks/report")

    async with lock as held:       # a loss cancels the block, refuses its writes, and raises `LockLost`
        ...

    held = await lock.acquire()    # a loss interrupts nothing: use `held.check()` and `held.fence()`
    ...
    await lock.release(held)       # in any task or thread

An election also has `run(work)`, which runs `work` like a block, and competes again after each loss.

A *graceful shutdown* is not a loss: `held.should_stop()` becomes true, and the work is cancelled after the
`grace_period`. It begins when a `running` scope ends, when `run` is cancelled, or with `held.release()`.

A thread cannot be cancelled. In a thread, the block ends at its next blocking call to the client, or at `held.check()`.

Code that blocks the event loop cannot be cancelled either, nor can a suspended process. Fencing protects against their
late writes: send `held.token` to external stores, which must remember the highest token seen, and add `held.fence()` to
transactions in coord.
"""

# The modules, in the order in which a lock passes through them:
#
#   _lockable       waits for the grant, after the checks of `_requirements`, and behind the `_local_queue`
#   _held           the grant, its loss and its release
#   _statement      the `with` statement, which releases the lock and reports a loss
#   _role           `run` and `running` of elections and partitions

from coord_client.recipes.holding._held import Held
from coord_client.recipes.holding._lockable import Lockable
from coord_client.recipes.holding._role import Role
from coord_client.recipes.holding._statement import hold

__all__ = ["Held", "Lockable", "Role", "hold"]
