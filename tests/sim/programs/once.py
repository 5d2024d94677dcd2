"""Programs for counters and queues. Each operation must take effect once, or at most once if it raised an error, or not
at all if that error was `definite`.

    counter   Each addition has a digit of its own.
    jobs      Consumers take items, work, and fail. An item has one holder at a time, and moves to the dead letters.
    mail      Consumers run in the background, and get batches of items with priorities and delays.

The consumers wait without a timeout. So a queue is empty in the end only if no wake-up is lost.
"""

from collections import Counter as Counts
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf

import trio

from coord.testing.sim.violation import Violation
from coord_client import Create, Item, Queue
from coord_protocol.errors import CoordError, LockLost, WaitTimeout
from coord_protocol.paths import parent_of
from coord_protocol.queues import CLAIM_PREFIX
from coord_protocol.records import EventType
from tests.sim.programs.locks import work
from tests.sim.programs.program import CANCELLED_SHARE, EXPECTED, Program, Znodes, children_of

CONSUMED = "waiting consumers get each item once"
ONE_CLAIM = "an item has one claim at a time"

DIGITS = 50
"""Number of additions for each counter. A counter has at most 64 characters."""

RETRY_DELAY = 0.02
"""Seconds of the queues' first delay. With the default, a few attempts would outlast a run."""


@dataclass(slots=True)
class Effects:
    """Operations of all programs on one recipe, by their unique values."""

    attempts: int = 0
    certain: set[str] = field(default_factory=set)
    possible: set[str] = field(default_factory=set)
    """Operations that may have taken effect, including the operations that certainly have."""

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
        return f"missing: {sorted(missing)}" if missing else ""


async def counter(program: Program) -> None:
    effects = program.world.effects["counter"]

    async def step() -> None:
        number, digit = divmod(effects.attempts, DIGITS)
        with effects.attempt(str(effects.attempts)):
            await program.client.counter(f"/data/counters/{number}").add(10**digit)

    def difference(znodes: Znodes) -> str:
        added = [
            str(int(number) * DIGITS + digit)
            for number, value in children_of(znodes, "/data/counters").items()
            for digit, times in enumerate(reversed(value.decode()))
            for _ in range(int(times))
        ]
        return effects.difference(added)

    await program.repeat(step)
    await program.expect("a counter has each addition once", difference)


async def mail(program: Program) -> None:
    effects, rng = program.world.effects["mail"], program.world.rng
    queue = program.client.queue("/queues/mail", max_attempts=None, retry_delay=RETRY_DELAY)
    await program.retry(lambda: program.client.ensure_path("/data/mail"))

    async def put() -> None:
        with ExitStack() as stack:
            values = [stack.enter_context(effects.attempt(program.new_value())) for _ in range(rng.randint(1, 2))]
            await queue.put_all(values, rng.randrange(2), delay=rng.choice((0.0, 0.0, 0.3)))
        await trio.sleep(0.2)  # otherwise the consumers fall behind

    async def deliver(item: Item[bytes]) -> None:
        program.disturb()
        if rng.random() < 0.1:
            item.release()
        else:
            with suppress(*EXPECTED):
                await item.consume(Create("/data/mail/", item.value, sequence=True))
                return
            item.release()

    async with queue.running(deliver):
        await program.repeat(put)
        await program.expect(CONSUMED, partial(_difference_of_queue, program, "mail"))


async def jobs(program: Program) -> None:
    effects, rng = program.world.effects["jobs"], program.world.rng
    queue = program.client.queue("/queues/jobs", max_attempts=2, retry_delay=RETRY_DELAY)
    await program.retry(lambda: program.client.ensure_path("/data/jobs"))

    async def put() -> None:
        with effects.attempt(program.new_value()) as value:
            await queue.put(value)
        await trio.sleep(0.5)  # otherwise the consumers fall behind

    async def take(source: Queue[bytes]) -> None:
        program.disturb()
        limit = program.moment() if rng.random() < CANCELLED_SHARE else inf
        with trio.move_on_after(limit):
            async with source.take() as item:
                await work(program, f"job {item.value.decode()}", item.token, partial(_believes, item))
                program.disturb()
                sample = rng.random()
                if source is not queue and sample < 0.3:
                    await item.requeue()
                    program.world.cluster.trace.mark("dead letter requeued")
                elif source is queue and sample < 0.25:
                    raise WaitTimeout("the work has failed")
                else:
                    with program.counted("job consumed"):
                        await item.consume(Create("/data/jobs/", item.value, sequence=True))

    async def consume(source: Queue[bytes]) -> None:
        while True:
            await program.retry(partial(take, source))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(consume, queue)
        nursery.start_soon(consume, queue.dead_letters)
        await program.repeat(put)
        await program.expect(CONSUMED, partial(_difference_of_queue, program, "jobs"))
        nursery.cancel_scope.cancel()


def _believes(item: Item[bytes]) -> bool:
    with suppress(LockLost):
        item.check()
        return True
    return False


def _difference_of_queue(program: Program, name: str, znodes: Znodes) -> object:
    """Return the items that a queue still has, or how the consumed values differ from the values that were put."""
    if left := children_of(znodes, f"/queues/{name}/items") | children_of(znodes, f"/queues/{name}/dead"):
        return left
    _check_claims(program)
    done = [value.decode() for value in children_of(znodes, f"/data/{name}").values()]
    return program.world.effects[name].difference(done)


def _check_claims(program: Program) -> None:
    """Check that the committed log has never given an item to two consumers at a time."""
    claims: dict[str, str] = {}
    for zxid, kind, path, _ in program.world.committed.changes():
        if f"/{CLAIM_PREFIX}" not in path:
            continue
        if kind is EventType.DELETED:
            del claims[parent_of(path)]
        elif (other := claims.setdefault(parent_of(path), path)) != path:
            raise Violation(ONE_CLAIM, f"{path} is created at {zxid}, while {other} exists")
