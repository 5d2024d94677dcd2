"""Programs for the replicated log and the replicated state machine.

log          Clients append concurrently, also with conditions and fences, truncate, and follow from any position.
replicated   Replicas join late, submit commands and save small snapshots. They take turns as one named consumer.
             Meanwhile, further processes crash or have a wrong state.

Each result is compared at once with the log that the cluster has committed (`tests.sim.checks.committed`).
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Final

import trio

from coord.testing.sim.hosts import Host
from coord.testing.sim.violation import Violation
from coord_client import Client
from coord_client._operations.transaction import Check
from coord_client.recipes import Log, Replicated
from coord_client.recipes.replicated._batches import decode_batch
from coord_client.recipes.replicated._consumers import Cursor, consumer_path, read_cursor
from coord_client.recipes.replicated._formats import typed_commands
from coord_protocol.errors import (
    AppendConflict,
    ConnectionLost,
    ConnectTimeout,
    LogTruncated,
    NodeExists,
    NoNode,
    OperationTimeout,
    ResultLost,
    SessionExpired,
    StateDiverged,
)
from tests.sim.checks.committed import CommittedLog, Condition
from tests.sim.programs.once import Effects
from tests.sim.programs.program import EXPECTED, Program

if TYPE_CHECKING:
    from tests.sim.workloads.world import WorkloadWorld

LOG: Final = "/log"
MACHINE: Final = "/machine"
MACHINE_LOG: Final = f"{MACHINE}/log"
CONSUMER: Final = "mailer"
CURSOR: Final = consumer_path(MACHINE, CONSUMER)

SNAPSHOT_BYTES: Final = (2000, 5000, 12_000)
"""Values of `snapshot_bytes`: a snapshot is due after 2, 5 or 11 entries."""

CRASH_EVERY: Final = 2.5
"""Mean seconds between the starts of two processes that crash, on each machine."""


def carry_logs_over(old: "WorkloadWorld", new: "WorkloadWorld") -> None:
    """Make the entries and commands that a restored cluster has the initial ones of its programs."""
    for path in (LOG, MACHINE_LOG):
        if path in old.effects:
            new.committed.carry_log_over(path, old.committed)
            values = _values_in(new, path)
            new.effects[path] = Effects(old.effects[path].attempts, set(values), set(values))


def _values_in(world: "WorkloadWorld", path: str, last: int | None = None) -> list[str]:
    """Return the values in the committed entries of `LOG` or `MACHINE_LOG`, up to the position `last`."""
    entries = world.committed.log(path).entries[:last]
    return [data.decode() for data in entries] if path == LOG else [one for data in entries for one in _lines_in(data)]


def _check_once(world: "WorkloadWorld", path: str) -> None:
    if difference := world.effects[path].difference(_values_in(world, path)):
        rule = "a log has each append once" if path == LOG else "each command is applied once"
        raise Violation(rule, difference)


@contextmanager
def _attempt(program: Program, path: str) -> Iterator[str]:
    """Yield a new value, which the body appends or submits. Then check that the log has each value once."""
    world, effects = program.world, program.world.effects[path]
    value = str(effects.attempts)
    program.isolate_now_and_then(lambda: value in _values_in(world, path))
    try:
        with effects.attempt(value):
            yield value
    except (ConnectionLost, SessionExpired) as error:
        if error.definite or not isinstance(error, ConnectTimeout | SessionExpired):
            raise Violation("an append continues until its outcome is known or lost", f"{value}: {error!r}") from error
        world.cluster.trace.mark("append with an unknown outcome")
    _check_once(world, path)


def _check_last(log: CommittedLog, last: int, known: int) -> None:
    """Check a result for the end of a log. `known` was acknowledged before the call began."""
    if not known <= last <= len(log.entries):
        raise Violation(
            "the end of a log includes each acknowledged entry",
            f"{last}, although {known} was acknowledged, and {len(log.entries)} is committed",
        )
    log.acknowledged = max(log.acknowledged, last)


def _timeout(program: Program) -> float | None:
    return program.moment() if program.world.rng.random() < 0.1 else None


async def _concurrently(program: Program, *operations: Callable[[], Awaitable[None]]) -> None:
    """Execute one to three of these operations at the same time."""

    async def execute(operation: Callable[[], Awaitable[None]]) -> None:
        with suppress(*EXPECTED, OperationTimeout):
            await operation()

    rng = program.world.rng
    async with trio.open_nursery() as nursery:
        for operation in rng.choices(operations, k=rng.choice((1, 1, 2, 3))):
            nursery.start_soon(execute, operation)


# -- the log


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
            with _attempt(program, LOG) as value, program.counted("append"):
                self.committed.conditions[value.encode()] = Condition(after, fence and fence.path)
                position = await self._log.append(value.encode(), after=after, fence=fence, timeout=_timeout(program))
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
            with trio.move_on_after(_timeout(self._program) or inf), self._program.counted("entry read"):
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
        _check_once(program.world, LOG)
        last = len(user.committed.entries)
        return "" if user.position > last else f"it waits for position {user.position} of {last}"

    async with trio.open_nursery() as nursery:
        nursery.start_soon(user.follow)
        await program.repeat(partial(_concurrently, program, *operations))
        await program.expect("a reader reaches the end of the log", difference)
        nursery.cancel_scope.cancel()


# -- the state machine


@dataclass
class Write:
    line: str


@dataclass
class WriteAndRaise:
    line: str


class Refused(Exception):
    """The exception of `WriteAndRaise`. Its argument is the result that `Write` would have had."""


@dataclass
class Journal:
    """A state that shows which commands were applied, and in which order."""

    lines: list[str] = field(default_factory=list)

    def apply(self, command: Write | WriteAndRaise) -> int:
        self.lines.append(command.line)
        if isinstance(command, WriteAndRaise):
            raise Refused(len(self.lines))
        return len(self.lines)


_COMMANDS: Final = typed_commands(Journal)


@cache
def _lines_in(entry: bytes) -> list[str]:
    return [_COMMANDS.decode(command).line for command in decode_batch(entry).commands]


def _check_state(world: "WorkloadWorld", replica: Replicated[Journal]) -> None:
    lines = _values_in(world, MACHINE_LOG, replica.position)
    if replica.state.lines != lines:
        text = f"at position {replica.position}, a replica has {replica.state.lines}, and the log has {lines}"
        raise Violation("a replica equals the sequential execution", text)


@asynccontextmanager
async def _replica(program: Program, client: Client) -> AsyncIterator[Replicated[Journal]]:
    """Open a replica, with as many attempts as it takes, and check each state that it reaches."""
    world = program.world

    async def observe() -> None:
        while True:
            state = replica.state
            _check_state(world, replica)
            await replica.wait(replica.position + 1)
            if replica.state is not state:
                world.cluster.trace.mark("running replica loaded a snapshot")

    known, snapshot_bytes = world.committed.log(MACHINE_LOG).acknowledged, world.rng.choice(SNAPSHOT_BYTES)
    async with (
        program.entered(partial(client.replicated, MACHINE, Journal, snapshot_bytes=snapshot_bytes)) as replica,
        trio.open_nursery() as nursery,
    ):
        committed = world.committed.log(MACHINE_LOG)
        world.cluster.trace.mark("replica opened" if committed.first == 1 else "replica opened from a snapshot")
        _check_last(committed, replica.position, known)
        nursery.start_soon(observe)
        yield replica
        nursery.cancel_scope.cancel()


async def _submit(program: Program, client: Client, replica: Replicated[Journal]) -> None:
    world = program.world
    with _attempt(program, MACHINE_LOG) as line, program.counted("command", client):
        raises = world.rng.random() < 0.2
        try:
            outcome = False, await replica.submit((WriteAndRaise if raises else Write)(line), timeout=_timeout(program))
        except Refused as refused:
            outcome = True, refused.args[0]
        except ResultLost:
            world.cluster.trace.mark("result lost")
            return
        lines = _values_in(world, MACHINE_LOG, replica.position)
        if line not in lines or outcome != (raises, lines.index(line) + 1):
            raise Violation("a command has the result of the sequential execution", f"{line}: {outcome} in {lines}")
        _check_last(world.committed.log(MACHINE_LOG), replica.position, 0)


async def _sync(program: Program, replica: Replicated[Journal]) -> None:
    known = program.world.committed.log(MACHINE_LOG).acknowledged
    with program.counted("sync of a replica"):
        await replica.sync(timeout=_timeout(program))
    _check_last(program.world.committed.log(MACHINE_LOG), replica.position, known)


async def _snapshot(program: Program, replica: Replicated[Journal]) -> None:
    with program.counted("forced snapshot"):
        await replica.snapshot(timeout=program.moment())


async def _truncate(program: Program) -> None:
    """Truncate the log up to the newest snapshot that the consumer has passed. The recipe keeps more entries, so that
    in a short run a replica that was away would rarely need a snapshot."""
    with suppress(NoNode):
        cursor = await read_cursor(program.client, CURSOR)
        heads, _ = await program.client.get(f"{MACHINE}/snapshots")
        positions = [int(head.split()[0]) for head in heads.splitlines()]
        passed = max((position for position in positions if position < cursor.position), default=0)
        await Log(program.client, MACHINE_LOG).truncate(passed + 1)


async def _register_consumer(client: Client) -> None:
    """Make the log keep its commands for the consumer, before the first command is submitted."""
    await client.ensure_path(CURSOR.rpartition("/")[0])
    with suppress(NodeExists):
        await client.create(CURSOR, Cursor(1, 0).encode())


async def _consume(world: "WorkloadWorld", replica: Replicated[Journal], fence: Check) -> None:
    """Continue the consumer's stream, and end it at random before or after a command is handled."""
    committed = world.committed.log(MACHINE_LOG)
    lowest = committed.handled  # a new stream may repeat one command
    try:
        async for applied in replica.follow(CONSUMER, fence=fence):
            if world.rng.random() < 0.05:
                return
            number = len(_values_in(world, MACHINE_LOG, applied.position - 1)) + applied.offset + 1
            result = applied.result if applied.error is None else applied.error.args[0]
            if (applied.command.line, result) != (_values_in(world, MACHINE_LOG)[number - 1], number):
                raise Violation("a command has the result of the sequential execution", f"number {number}: {applied}")
            if number < lowest:
                raise Violation("a consumer repeats at most one command", f"number {number} instead of {lowest}")
            if 0 < committed.handled < number - 1:  # in a restored cluster, the first stream begins anywhere
                raise Violation("a consumer misses no command", f"number {number} follows {committed.handled}")
            world.cluster.trace.mark("command consumed" if number > committed.handled else "command consumed again")
            committed.handled, lowest = max(committed.handled, number), number + 1
            if world.rng.random() < 0.05:
                return
    except LogTruncated as error:
        raise Violation("a consumer misses no command", str(error)) from error


async def _consume_in_turns(program: Program, replica: Replicated[Journal]) -> None:
    world = program.world
    while not world.is_stopping:
        await trio.sleep(world.rng.random())
        with trio.move_on_after(world.rng.random()), suppress(*EXPECTED):
            async with program.client.lock("/grants/consumer") as held:
                await _consume(world, replica, held.fence())


async def _read_with_wrong_release(program: Program, client: Client) -> None:
    """Only read, with an `apply` that begins to differ after the start. Only the votes can find this mistake."""
    correct_lines, mistake = len(_values_in(program.world, MACHINE_LOG)) + 3, program.new_value()

    @dataclass
    class WrongJournal(Journal):
        def apply(self, command: Write | WriteAndRaise) -> int:
            return super().apply(command if len(self.lines) < correct_lines else Write(mistake))

    async with program.entered(partial(client.replicated, MACHINE, WrongJournal)) as replica:
        while True:
            await replica.wait(replica.position + 1)


async def _write_with_changed_state(program: Program, client: Client) -> None:
    """Change the state outside of `apply`, and try to make that state the snapshot."""
    async with program.entered(partial(client.replicated, MACHINE, Journal)) as replica:
        replica.state.lines.append("changed")
        await replica.snapshot()


async def _go_wrong(program: Program) -> None:
    """Run a further process with a wrong state. The run fails if any other replica stops, or gets that state."""
    world, machine = program.world, program.host
    process = Host(machine.number, machine.environment, machine.scheduler, machine.resolve)
    mistake = world.rng.choice((_read_with_wrong_release, _write_with_changed_state))
    with trio.move_on_after(CRASH_EVERY), suppress(*EXPECTED):
        async with program.connect(process) as client:
            try:
                await mistake(program, client)
            except StateDiverged:
                world.cluster.trace.mark("wrong replica stopped")
            finally:
                process.is_off = True


async def _crash(program: Program) -> None:
    """Run a further process on the program's machine. The process crashes during or after one of its first commands:
    it sends nothing any more, so its session and its lock stay until they expire."""
    world, machine = program.world, program.host
    process = Host(machine.number, machine.environment, machine.scheduler, machine.resolve)
    commands = world.rng.randint(0, 5)

    async def work() -> None:
        async with program.connect(process) as client, _replica(program, client) as replica:
            for number in count():
                if number == commands:
                    is_due.set()
                with suppress(OperationTimeout):
                    await _submit(program, client, replica)
                if number >= commands:
                    await trio.sleep_forever()

    is_due = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work)
        with trio.move_on_after(world.rng.expovariate(1 / CRASH_EVERY)):
            await is_due.wait()
            await trio.sleep(program.moment())
        process.is_off = True
        world.cluster.trace.mark("process crashed")
        nursery.cancel_scope.cancel()


async def _start_further_processes(program: Program) -> None:
    world = program.world
    async with trio.open_nursery() as nursery:
        while not world.is_stopping:
            if world.rng.random() < 0.25:
                nursery.start_soon(_crash, program)
            elif world.rng.random() < 0.2:
                nursery.start_soon(_go_wrong, program)
            await trio.sleep(CRASH_EVERY / 4)


async def replicated(program: Program) -> None:
    world, client = program.world, program.client

    def difference(_: object) -> str:
        _check_once(world, MACHINE_LOG)
        last = len(world.committed.log(MACHINE_LOG).entries)
        return "" if replica.position == last else f"it has position {replica.position} of {last}"

    await program.retry(partial(_register_consumer, client))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_start_further_processes, program)
        while True:
            await trio.sleep(world.rng.choice((0.0, 0.0, 1.5)) * world.rng.random())
            async with _replica(program, client) as replica:
                submit = partial(_submit, program, client, replica)
                usual = *[submit] * 4, partial(_sync, program, replica), partial(_truncate, program)
                operations = *usual * 3, partial(_snapshot, program, replica)
                with trio.move_on_after(world.rng.expovariate(1 / 8.0)) as restart:
                    async with trio.open_nursery() as users:
                        users.start_soon(_consume_in_turns, program, replica)
                        await program.repeat(partial(_concurrently, program, *operations))
                if not restart.cancelled_caught:
                    await program.expect("a replica reaches the end of the log", difference)
                    return
