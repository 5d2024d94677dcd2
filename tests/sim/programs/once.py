"""Programs whose operations the library repeats after a lost reply. Each must take effect once, or at most once if it
raised an error, or not at all if that error was `definite`."""

from collections import Counter as Counts
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import trio

from coord_client import Create
from coord_client.recipes import Counter, Item, LockingQueue, Queue
from coord_protocol.errors import CoordError, LockLost, LockTimeout
from tests.sim.programs.locks import work
from tests.sim.programs.program import Program, Znodes, children_of


@dataclass(slots=True)
class Effects:
    """Operations of all programs on one recipe, by their unique values."""

    attempts: int = 0
    certain: set[str] = field(default_factory=set)
    possible: set[str] = field(default_factory=set)
    """Operations that may have taken effect, including the operations that certainly have."""
    delivered: list[str] = field(default_factory=list)
    lost_deliveries: int = 0
    """Number of reads from a queue that may have removed an item without returning it."""

    @contextmanager
    def attempt(self, value: str) -> Iterator[bytes]:
        """Record how the operation in the body ends."""
        self.attempts += 1
        self.possible.add(value)
        try:
            yield value.encode()
        except CoordError as error:
            if error.definite:
                self.possible.remove(value)
            raise
        self.certain.add(value)

    def difference(self, delivered: list[str]) -> str:
        """Return what is wrong if exactly these operations have taken effect."""
        if surplus := Counts(delivered) - Counts(self.possible):
            return f"too often: {sorted(surplus)}"
        missing = self.certain.difference(delivered)
        return f"missing: {sorted(missing)}" if len(missing) > self.lost_deliveries else ""


async def counter(program: Program) -> None:
    effects, visits = program.world.effects["counter"], Counter(program.client, "/data/counter")

    async def step() -> None:
        digit = effects.attempts  # each addition has a digit of its own, which shows how often it was applied
        with effects.attempt(str(digit)):
            await visits.add(10**digit)

    def difference(znodes: Znodes) -> str:
        digits = reversed(children_of(znodes, "/data").get("counter", b"").decode())
        return effects.difference([str(digit) for digit, times in enumerate(digits) for _ in range(int(times))])

    await program.repeat(step)
    await program.expect("a counter has each addition once", difference)


async def mail(program: Program) -> None:
    effects, queue = program.world.effects["mail"], Queue(program.client, "/queues/mail")

    async def put() -> None:
        with effects.attempt(program.new_value()) as value:
            await queue.put(value)

    async def get() -> None:
        try:
            effects.delivered.append((await queue.get()).decode())
        except CoordError as error:
            effects.lost_deliveries += not error.definite
            raise

    def difference(znodes: Znodes) -> object:
        return children_of(znodes, "/queues/mail") or effects.difference(effects.delivered)

    await _produce_and_consume(program, put, get, difference)


async def jobs(program: Program) -> None:
    effects, queue = program.world.effects["jobs"], LockingQueue(program.client, "/queues/jobs", max_attempts=2)
    await program.retry(lambda: program.client.ensure_path("/data/done"))

    async def put() -> None:
        with effects.attempt(program.new_value()) as value:
            await queue.put(value)
        await trio.sleep(0.5)  # otherwise the consumers fall behind

    async def take() -> None:
        async with queue.take() as item:

            def believes() -> bool:
                with suppress(LockLost):
                    item.check()
                    return True
                return False

            await work(program, f"job {item.value.decode()}", item.token, believes)
            program.disturb()
            if program.world.rng.random() < 0.2:
                raise LockTimeout("the work has failed")
            await item.consume(Create("/data/done/", item.value, sequence=True))

    def difference(znodes: Znodes) -> object:
        done = [value.decode() for value in children_of(znodes, "/data/done").values()]
        left = children_of(znodes, "/queues/jobs/entries") | children_of(znodes, "/queues/jobs/dead/entries")
        return left or effects.difference(done)

    async def finish_dead_letter(item: Item) -> None:
        await item.consume(Create("/data/done/", item.value, sequence=True))

    async with queue.dead_letters.running(finish_dead_letter):
        await _produce_and_consume(program, put, take, difference)


async def _produce_and_consume(
    program: Program,
    put: Callable[[], Awaitable[None]],
    take: Callable[[], Awaitable[None]],
    difference: Callable[[Znodes], object],
) -> None:
    async def consume() -> None:
        while True:
            await program.retry(take)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(consume)
        await program.repeat(put)
        await program.expect("waiting consumers get each item once", difference)
        nursery.cancel_scope.cancel()
