"""Grants: the locks, permits, leaderships, partitions, leases and items that a client holds.

Two things end the work under a grant:

    a loss           Another client may get the grant. The work is cancelled at once, and its writes are refused.
    a planned stop   It sets the flag `should_stop`, and cancels the work after the grace period of that work. The grant
                     stays valid during the work's clean-up.

    grant          the class `Grant`: its deadline, its planned stop, and the cancellation of its work
    life_cycle     decides the phase of a grant
    cancellation   cancels work on asyncio, where code can swallow a cancellation
    blocks         the `with` block of a grant, and the refusal of its writes after a loss
    registry       all grants of one client, and the planned stop of that client
    runner         calls the function of `run` and `running` under one grant after the other
    slow_stops     logs the functions that delay a planned stop
"""
