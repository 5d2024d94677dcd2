"""The scene of `coord demo` in which a lease expires, its key is deleted, and a waiter gets the lock."""

from typing import Final

import trio

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.demo.narrator import Narrator, Outcome
from coord_client import Client, LockLost

LOCK: Final = "/gpu/lock"
KEY: Final = "/gpu/user"
TTL: Final = 3.0  # seconds; long enough to watch the lease run down
WAITER_HOLD: Final = 1.0  # seconds; long enough to see the new holder in the panel


async def show_lease_expiry(client: Client, narrator: Narrator) -> Outcome:
    """Let a lease expire. Raises `Failure` if the waiter gets the lock too early, or if the key outlives the lease."""
    narrator.begin_scene(
        "A lease expires", "A lock is leased for a fixed time, and frees itself when that time is over."
    )
    leased_at = await _acquire_lease_with_key(client)
    narrator.tell(f"ann leases {LOCK} for {TTL:g} s, with the key {KEY}")

    narrator.tell_failure("bob waits for the lock, and ann does not renew the lease")
    async with client.lock(LOCK, name="bob"):
        seconds = trio.current_time() - leased_at
        if seconds < TTL:
            raise Failure(f"a lease of {TTL:g} s on {LOCK} ended after only {seconds:.2f} s", ExitCode.NO)
        if await client.exists(KEY):
            raise Failure(f"the key {KEY} still exists after its lease has expired", ExitCode.NO)

        narrator.tell_recovery(f"the lease expired after {seconds:.1f} s: its key is deleted, bob has the lock")
        await trio.sleep(WAITER_HOLD)
    return Outcome("lease not renewed", seconds, "its key is deleted, its lock passes on")


async def _acquire_lease_with_key(client: Client) -> float:
    """Acquire the lease and create its key. Return the time at which the lease was requested."""
    lease = client.lock(LOCK).lease("ann")
    while True:
        requested_at = trio.current_time()
        try:
            await lease.acquire(ttl=TTL)
            await lease.create(KEY, b"ann")
        except LockLost:
            continue  # on a busy machine, the lease can expire before its key is created
        return requested_at
