"""The program `log`: clients append concurrently, also with conditions and fences, truncate, and follow the log.

Each result is compared at once with the log that the cluster has committed (`tests.sim.checks.committed`).
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

import trio

from coord.testing.sim.violation import Violation
from coord_client._operations.transaction import Check
from coord_client.recipes import Log
from coord_protocol.errors import AppendConflict, ConnectionLost, ConnectTimeout, LogTruncated, SessionExpired
from tests.sim.checks.committed import CommittedLog, Condition
from tests.sim.programs.once import Effects
from tests.sim.programs.program import Program

if TYPE_CHECKING:
    from tests.sim.workloads.world import WorkloadWorld

LOG: Final = "/log"


def carry_log_over(old: "WorkloadWorld", new: "WorkloadWorld") -> None:
    """Make the entries that a restored cluster has the initial entries of its programs."""
    if LOG in old.effects:
        new.committed.carry_log_over(LOG, old.committed)
        values = _values_in(new)
        new.effects[LOG] = Effects(old.effects[LOG].attempts, set(values), set(values))


def _values_in(world: "WorkloadWorld") -> list[str]:
    """Return the values of the committed entries."""
    return [data.decode() for data in world.committed.log(LOG).entries]


def _check_once(world: "WorkloadWorld") -> None:
    if difference := world.effects[LOG].difference(_values_in(world)):
        raise Violation("a log has each append once", difference)


@contextmanager
def _attempt(program: Program) -> Iterator[str]:
    """Yield a new value, which the body appends. Then check that the log has each value once."""
    world, effects = program.world, program.world.effects[LOG]
    value = str(effects.attempts)
    program.isolate_now_and_then(lambda: value in _values_in(world))
    try:
        with effects.attempt(value):
            yield value
    except (ConnectionLost, SessionExpired) as error:
        if error.definite or not isinstance(error, ConnectTimeout | SessionExpired):
            raise Violation("an append continues until its outcome is known or lost", f"{value}: {error!r}") from error
        world.cluster.trace.mark("append with an unknown outcome")
    _check_once(world)


def _check_last(log: CommittedLog, last: int, known: int) -> None:
    """Check a result for the end of a log. `known` was acknowledged before the call began."""
    if not known <= last <= len(log.entries):
        raise Violation(
            "the end of a log includes each acknowledged entry",
            f"{last}, although {known} was acknowledged, and {len(log.entries)} is committed",
        )
    log.acknowledged = max(log.acknowledged, last)


class _LogUser:
    """The operations of the program `log`."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self._world = program.world
        self._log = Log(program.client, LOG)
        self._fence: Check | None = None
        """Fence of the lock that this client has held last."""
        self._following = trio.CancelScope()
        self.position = 1
        """Position of the entry that the follower must get next."""

    @property
    def committed(self) -> CommittedLog:
        return self._world.committed.log(LOG)

    async def append(self, after: int | None = None, fence: Check | None = None) -> None:
        program, known = self._program, self.committed.acknowledged
        try:
            with _attempt(program) as value, program.counted("append"):
                self.committed.conditions[value.encode()] = Condition(after, fence and fence.path)
                position = await self._log.append(value.encode(), after=after, fence=fence, timeout=program.timeout())
                if self.committed.entries[position - 1 : position] != [value.encode()]:
                    raise Violation("an append returns the position of its entry", f"{value} is not at {position}")
                _check_last(self.committed, position, known)
        except AppendConflict as conflict:
            self._world.cluster.trace.mark("append conflict")
            _check_last(self.committed, conflict.last, known)
            if conflict.last == after:
                raise Violation("an append keeps its condition", f"the log ends at {after}: {conflict}") from conflict

    async def append_as_new_writer(self) -> None:
        self._log = Log(self._program.client, LOG)
        await self.append()

    async def append_conditionally(self) -> None:
        await self.append(after=max(0, await self._last() + self._world.rng.choice((0, 0, 0, -1, 1))))

    async def append_as_holder(self) -> None:
        async with self._program.client.lock("/grants/writer", timeout=0.3) as held:
            self._fence = held.fence()
            await self.append(fence=self._fence)

    async def append_with_old_fence(self) -> None:
        await self.append(fence=self._fence)

    async def truncate(self) -> None:
        before = max(1, await self._last() + 1 - self._world.rng.choice((0, 1, 3, 8)))
        with self._program.counted("truncation"):
            await self._log.truncate(before)
        first = await self._log.first()
        if not before <= first <= self.committed.first:
            raise Violation("a truncation deletes the entries", f"before {before}: {first}, {self.committed.first}")

    async def _last(self) -> int:
        known = self.committed.acknowledged
        last = await self._log.last()
        _check_last(self.committed, last, known)
        return last

    async def follow_elsewhere(self) -> None:
        self._following.cancel()

    async def follow(self) -> None:
        """Follow the log for ever. Begin at a random position, and again after an error or `follow_elsewhere`."""
        while True:
            self.position = self._world.rng.randint(max(1, self.committed.first - 1), len(self.committed.entries) + 2)
            try:
                with trio.CancelScope() as self._following:
                    await self._read_entries()
            except LogTruncated as error:
                self._world.cluster.trace.mark("reader behind the start")
                if not self.position == error.position < error.first <= self.committed.first:
                    text = f"at {self.position} of a log that begins at {self.committed.first}: {error}"
                    raise Violation("a reader gets each entry in order", text) from error

    async def _read_entries(self) -> None:
        reader = self._log.follow(self.position)
        while True:
            with trio.move_on_after(self._program.timeout() or inf), self._program.counted("entry read"):
                position, data = await anext(reader)
                if position != self.position or self.committed.entries[position - 1 : position] != [data]:
                    raise Violation("a reader gets each entry in order", f"{data!r} at {position}, not {self.position}")
                self.position += 1


async def log(program: Program) -> None:
    user = _LogUser(program)
    operations = (
        *[user.append, user.append_conditionally] * 3,
        *(user.append_as_new_writer, user.append_as_holder, user.append_with_old_fence),
        *(user.truncate, user.follow_elsewhere),
    )

    def difference(_: object) -> str:
        _check_once(program.world)
        last = len(user.committed.entries)
        return "" if user.position > last else f"it waits for position {user.position} of {last}"

    async with trio.open_nursery() as nursery:
        nursery.start_soon(user.follow)
        await program.repeat(partial(program.concurrently, *operations))
        await program.expect("a reader reaches the end of the log", difference)
        nursery.cancel_scope.cancel()
