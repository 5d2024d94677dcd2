"""Programs that hold locks for a fixed time. They report to `tests.sim.checks.leases` and to the exclusivity check.

All clients act for the same few owners, so a client renews, releases and takes over the leases of other clients. They
keep their handles after a lease has ended, and leave many leases to expire.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from math import inf
from typing import Final

import trio

from coord.testing.sim.violation import Violation
from coord_client import Lock, Set
from coord_protocol.errors import BadVersion, LockLost, NoNode, NotEmpty
from tests.sim.checks.exclusivity import Claim
from tests.sim.checks.leases import Tenure
from tests.sim.programs.locks import PERMITS, draw_timeout, work
from tests.sim.programs.program import Program

OWN_LEASE: Final = "a handle acts on its own lease, until that lease ends"

DATA: Final = "/data/leased"
"""Target of the fenced writes, and parent of the keys."""

LOCKS: Final = {
    "/grants/leased-mutex": (1, 1),
    "/grants/leased-permits": (PERMITS, PERMITS, PERMITS),
    "/grants/leased-shared": (1, inf, inf),
}
"""The `Claim.limit` of each owner, by lock."""


def _build_lock(program: Program, path: str, limit: float) -> Lock:
    if limit == inf:
        return program.client.lock(path, shared=True, timeout=draw_timeout(program))
    return program.client.lock(path, permits=int(limit), timeout=draw_timeout(program))


class _Handle:
    """A `Lease` whose results are checked. One task uses it at a time."""

    def __init__(self, program: Program, path: str, owner: str, limit: float) -> None:
        self._program = program
        self._world = program.world
        self._checks = program.world.cluster.invariants.leases
        self._path = path
        self._owner = owner
        self._limit = limit
        self._lease = _build_lock(program, path, limit).lease(owner)
        self._tenure: Tenure | None = None
        """The lease to which the handle is certainly bound."""

    async def act(self) -> None:
        """Make one random call."""
        calls = [self.acquire, self.acquire, self._renew, self._renew, self._release, self._take_over]
        if self._tenure is not None:
            calls += [self._renew, self._write, self._write, self._create_key, self._create_key, self._revoke]
        with suppress(LockLost):
            await self._world.rng.choice(calls)()

    async def acquire(self, ttl: float | None = None) -> None:
        ttl = ttl or self._draw_ttl()
        called_at = trio.current_time()
        self._tenure = None
        with self._program.counted("lease acquired"):
            token = await self._lease.acquire(ttl)
        self._rely_on(token, called_at, ttl)
        if self._world.is_stopping:  # the other waiters must finish in time
            await self._release()

    async def _renew(self) -> None:
        ttl = self._draw_ttl()
        called_at = trio.current_time()
        with self._checked("lease renewed"):
            token = await self._lease.renew(ttl)
        self._rely_on(token, called_at, ttl)

    async def _release(self) -> None:
        with suppress(LockLost), self._checked("lease released"):
            if not await self._lease.release():
                raise LockLost(self._path)
        if self._tenure is not None and not self._tenure.has_ended:
            raise Violation(OWN_LEASE, f"{self._tenure.contender} has survived its release")

    async def _take_over(self) -> None:
        with suppress(NotEmpty):
            async with AsyncExitStack() as stack:
                with self._checked("lease taken over"):
                    held = await stack.enter_async_context(self._lease.take_over())
                await work(
                    self._program, self._path, held.token, lambda: held.lost is None, self._limit, continues=True
                )

    async def _write(self) -> None:
        with self._checked("write fenced by a lease"):
            await self._program.client.transaction(self._lease.fence(), Set(DATA, b""))

    async def _create_key(self) -> None:
        assert self._tenure is not None
        with self._checked("lease key created"):
            path = await self._lease.create(f"{DATA}/key-", sequence=True)
        self._checks.keys[path] = self._tenure

    async def _revoke(self) -> None:
        """Delete the lease's contender, unless a session has taken it over."""
        fence = self._lease.fence()
        with suppress(NoNode, BadVersion), self._checked("lease revoked"):
            await self._program.client.delete(fence.path, version=fence.version)

    def _draw_ttl(self) -> float:
        return self._world.rng.choice((1.0, self._world.rng.uniform(1.0, 3.0)))

    def _rely_on(self, token: int, called_at: float, ttl: float) -> None:
        """Claim the lock for the time that a successful call has promised."""
        tenure = self._tenure = self._checks.tenures[token]
        sent_at = max(called_at, trio.current_time() - ttl / 2)  # the client does not accept an older reply
        self._checks.promise(tenure, sent_at, ttl)

        def believes() -> bool:
            return not tenure.has_ended and trio.current_time() < tenure.promised_until

        if not believes():
            return
        if tenure.claim is not None:
            self._world.exclusivity.end(self._path, tenure.claim)
        tenure.claim = Claim(self._owner, token, believes, self._limit, continues=tenure.claim is not None)
        self._world.exclusivity.begin(self._path, tenure.claim)

    @contextmanager
    def _checked(self, operation: str) -> Iterator[None]:
        """Check that a call fails if the handle's lease has ended before, and raises `LockLost` only after that end."""
        tenure = self._tenure
        had_ended = tenure is not None and tenure.has_ended
        try:
            with self._program.counted(operation):
                yield
        except LockLost as error:
            if tenure is not None and not tenure.has_ended:
                raise Violation(OWN_LEASE, f"{tenure.contender} still has its lease: {error}") from error
            raise
        if had_ended:
            raise Violation(OWN_LEASE, f"{operation} after the end of {self._lease}")


async def lease(program: Program) -> None:
    """Compete for locks both with leases and as an ordinary holder."""
    rng = program.world.rng
    paths = list(LOCKS)
    del paths[program.world.cluster.profile.seed % len(paths)]  # with all locks, the clients would rarely meet
    idle_handles: deque[_Handle] = deque(maxlen=3)

    async def hold() -> None:
        path = rng.choice(paths)
        limit = rng.choice(LOCKS[path])
        async with _build_lock(program, path, limit) as held:
            await work(program, path, held.token, lambda: held.lost is None, limit)

    async def use_new_handle() -> None:
        path = rng.choice(paths)
        number = rng.randrange(len(LOCKS[path]))
        await use(_Handle(program, path, f"owner {number}", LOCKS[path][number]))

    async def use_old_handle() -> None:
        if idle_handles:
            await use(idle_handles.popleft())

    async def use(handle: _Handle) -> None:
        try:
            for _ in range(rng.randint(1, 6)):
                if not program.world.is_stopping:
                    await handle.act()
        finally:
            idle_handles.append(handle)

    await program.retry(partial(program.client.ensure_path, DATA))
    async with trio.open_nursery() as nursery:
        for step in hold, use_new_handle, use_old_handle:
            nursery.start_soon(program.repeat, step)


async def abandoned_lease(program: Program) -> None:
    """Acquire a long lease and disappear. Without other programs, not even keep-alives reach the log after that."""
    handle = _Handle(program, "/grants/abandoned", program.name, inf)
    await program.retry(partial(handle.acquire, program.world.rng.uniform(5.0, 8.0)))
    program.host.is_off = True
