"""Grants: the locks, permits, leaderships, partitions and items that a client holds.

Two things end the work under a grant:

    a loss               Another client may get the grant. The work is cancelled at once, and its writes are refused.
    a graceful shutdown  `should_stop` becomes true, and the work is cancelled after its grace period. The grant stays
                         valid during the work's cleanup. In the names of this package, it is called a "stop".

A grant has *ended* when it is either *lost* or *released* by its holder. The public `Grant.lost` is set in both cases,
because the work must not continue in either; `loss_reason` is set only by a loss. *Freeing* a lock is a separate
step, which deletes its znode and admits the next waiter. A release frees the lock at once, but a lost lock is freed
only after the cleanup. A lock whose block has left work behind *lingers*: it is freed when that work has ended.

*Cleanup* is what the work does after its cancellation, such as a rollback. It gets `CLEANUP_AFTER_STOP` (5 s) in a
graceful shutdown, and about `CLEANUP_AFTER_LOSS` (1 s) after a loss.

A grant has at most one `with` block, so a variable named `blocks` lists the enclosing blocks by their grants.

The modules:

    handle         the class `Grant`, which applications see
    grant          `GrantState`: a grant's deadline, its graceful shutdown, and the cancellation of its work
    life_cycle     decides the phase of a grant, and explains the grant's times
    messages       the errors and log messages about the end of a grant
    cancellation   cancels work on asyncio, where code can swallow a cancellation
    heirs          finds the task that runs a block on asyncio, after the task that has entered it has ended
    work           the index of the tasks and thread calls that a block has started on asyncio
    loop_hooks     fills these indexes, by wrapping two methods of the event loop
    leftovers      keeps the next holder out until the work that outlives a grant has ended
    blocks         the `with` block of a grant, and the refusal of its writes after a loss
    nesting        the blocks around some code, which each write checks
    registry       all grants of one client
    shutdown       the graceful shutdown of a client
    admission      keeps new work from beginning during a graceful shutdown
    runner         calls the function of `run` and `running`, under one grant after another
    own_task       gives each such call a task of its own on asyncio
    slow_stops     logs the functions that delay a graceful shutdown
"""
