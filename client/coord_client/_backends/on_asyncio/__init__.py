"""Grants on asyncio: all that the client knows about its tasks.

The problem: the work of a holder must end before the next holder begins. asyncio does not help with that.

    async with client.lock("/account"), asyncio.timeout(1):
        await asyncio.to_thread(deposit)

The timeout ends the block, but the thread goes on. So do the other tasks of a failed `gather`, and a step in a
`shield`. A `finally` clause can swallow the cancellation after a loss. And `gather` may enter a block in a task that
ends at once, so that no task is left to cancel.

These plain designs fail:

- *anyio's cancel scope.* It cannot cancel only once, so no cleanup could await. Only the entering task can leave it.
- *Waiting for all that the block has awaited.* A block that races two tasks in `asyncio.wait`, or starts a service on
  purpose, then keeps its lock for 30 s. That delayed 10 of 18 healthy programs, also if it applied only after errors.
- *Cancelling all that the block has started.* That cuts off payments, and no cancellation stops a thread.
- *A task factory to learn of new tasks.* It sees no threads, and the application may replace it.

So the client waits only for the work that a block has *given up*. It learns of new tasks and thread calls by wrapping
two methods of the event loop, and reads in asyncio's callbacks who waits for them, and how.

    backend         `AsyncioBackend`, the client's view of the event loop
    block           cancels a block in stages, until it ends
    heirs           finds the task that runs a block after the task that has entered it has ended
    work            the index of the tasks and thread calls that a block has started, which knows the leftovers
    loop_hooks      fills these indexes
    own_task        gives each call of an application's function a task of its own
    internals       the private names of asyncio
    anyio_threads   the private names of anyio
    checks          notices if one of those has changed
"""
