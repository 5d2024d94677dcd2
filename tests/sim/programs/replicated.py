"""The program `replicated`: replicas update a few contended records, and plain writes change these records too.

The functions read values, absent keys and the listing. They write, delete, put jobs, only read, or raise. Replicas are
closed and opened again, and further processes crash. `tests.sim.checks.serializability` checks each result, and each
state that a replica shows.
"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from random import Random
from typing import Final

import trio

from coord.testing.sim.hosts import Host
from coord.testing.sim.violation import Violation
from coord_client import Client, Draft, Replicated, Snapshot
from coord_client._checks import Check
from coord_client._operations.transaction import Create, Delete
from coord_protocol.errors import CoordError, InvalidRecord, LockLost, NodeExists, NoNode, NotEmpty
from tests.sim.checks.serializability import (
    FORWARD,
    INVALID,
    OWN,
    RECEIPTS,
    RECORDS,
    SYNCED,
    Call,
    Run,
    State,
)
from tests.sim.programs.program import Program

KEYS: Final = "abcd"
"""Keys that all clients read, write and delete."""

CRASH_EVERY: Final = 2.5
"""Mean seconds between the starts of two processes that crash, on each machine."""

REOPEN_EVERY: Final = 2.0
"""Mean seconds for which a program keeps its replica."""

ALL_KEYS_NAMED: Final = "a stream of changes names each changed key"
OWN_REFUSAL: Final = "a refusal affects only its own caller"


@dataclass
class Record:
    stamp: str


class Declined(Exception):
    """The exception of a function. Its argument is the `Run`."""


def _stamp_of(records: Draft[Record] | Snapshot[Record], key: str) -> str | None:
    try:
        return records[key].stamp
    except KeyError:
        return None
    except InvalidRecord:
        return INVALID


def _read(rng: Random, draft: Draft[Record], run: Run) -> None:
    for key in rng.sample(KEYS, rng.choice((0, 1, 1, 2, 3))):
        if rng.random() < 0.7:
            run.reads[key] = _stamp_of(draft, key)
        else:
            run.presence[key] = key in draft
    sample = rng.random()
    if sample < 0.1:
        run.count = len(draft)
    elif sample < 0.2:
        run.keys = sorted(draft)
    elif sample < 0.25:
        run.keys = sorted(draft)
        run.reads |= {key: _stamp_of(draft, key) for key in run.keys}


def _write(rng: Random, draft: Draft[Record], run: Run) -> None:
    for key in rng.sample(KEYS, rng.choice((0, 1, 1, 2))):
        sample = rng.random()
        if sample < 0.5:
            with suppress(KeyError):
                del draft[key]
        if sample < 0.4:
            run.writes[key] = None
            continue
        run.writes[key] = run.stamp
        if sample > 0.7 and _stamp_of(draft, key) not in (None, INVALID):
            draft[key].stamp = run.stamp
        else:
            draft[key] = Record(run.stamp)


class _User:
    """The operations on one replica."""

    def __init__(self, program: Program, client: Client, replica: Replicated[Record]) -> None:
        self._program = program
        self._world = program.world
        self._order = program.world.serial_order
        self._client = client
        self._replica = replica
        self._receipts = client.queue(RECEIPTS)
        self._shown = 0
        """Zxid of the newest state that the replica has certainly shown."""
        self._own_keys: list[str] = []
        """Keys that only this user writes, and that no unfinished update can write any more."""
        self._fence: Check | None = None
        """Fence of the lock that this user has held last."""
        self._token = 0
        """Fencing token of that lock."""
        self.copy: dict[str, str | None] = {}
        """The records, as `follow` knows them from the stream of changes."""

    @property
    def is_live(self) -> bool:
        return self._replica.is_live

    def check_replica(self, earliest: int = 0, rule: str = FORWARD) -> State:
        """Check and return the state that the replica shows. `rule` demands the state of `earliest`, or a later one."""
        snapshot = self._replica.snapshot()
        state = {key: _stamp_of(snapshot, key) or "" for key in snapshot}
        self._shown = self._order.locate(state, self._shown, FORWARD)
        self._shown = self._order.locate(state, max(self._shown, earliest), rule)
        return state

    async def follow(self) -> None:
        """Check each state that the replica announces."""
        async with self._replica.changes() as changes:
            async for keys in changes:
                state = self.check_replica()
                self.copy |= {key: state.get(key) for key in keys}
                if missed := {key for key in {*state, *self.copy} if state.get(key) != self.copy.get(key)}:
                    raise Violation(ALL_KEYS_NAMED, f"{sorted(missed)} have changed, and it names {sorted(keys)}")

    async def read(self) -> None:
        await self._update(Call(self._world.frontier(), None), None, writes=False)

    async def write(self, fence: Check | None = None, token: int = 0) -> None:
        call = Call(self._world.frontier(), None if fence is None else (fence.path, token))
        self._program.isolate_now_and_then(partial(self._order.is_committed, call))
        await self._update(call, fence, writes=True)

    async def write_as_holder(self) -> None:
        async with self._client.lock("/grants/updater", timeout=0.3) as held:
            self._fence = held.fence()
            self._token = held.token
            await self.write(self._fence, self._token)

    async def write_with_old_fence(self) -> None:
        await self.write(self._fence, self._token)

    async def sync(self) -> None:
        known = self._world.frontier()
        await self._replica.sync(timeout=self._program.timeout())
        self.check_replica(known, SYNCED)

    async def _update(self, call: Call, fence: Check | None, *, writes: bool) -> None:
        program, mark = self._program, self._world.cluster.trace.mark
        own_key = self._own_keys.pop() if self._own_keys else program.new_value()
        function = partial(self._run, call, own_key if writes else None)
        try:
            with program.counted("update", self._client):
                result = await self._replica.update(function, fence=fence, timeout=program.timeout())
        except Declined as declined:
            self._order.on_failed(call, *declined.args)
        except CoordError as error:
            if isinstance(error, LockLost) and fence is None:
                raise Violation(OWN_REFUSAL, f"an update without a fence raises {error!r}") from error
            mark("update refused" if error.definite else "update with an unknown outcome")
            if error.definite:
                self._order.on_failed(call)
            raise
        else:
            self._order.on_returned(call, result)
            self.check_replica(call.zxid, OWN)
            if call.is_shared:
                mark("commit shared")
        finally:
            if call.last is None or not writes or call.has_failed or call.committed is not None:
                self._own_keys.append(own_key)

    def _run(self, call: Call, own_key: str | None, draft: Draft[Record]) -> Run:
        """Read at random. With `own_key`, also write at random, and leave a stamp that no other update overwrites."""
        rng = self._world.rng
        if call.last is not None:
            self._world.cluster.trace.mark("function run again")
        run = self._order.begin_run(call)
        _read(rng, draft, run)
        if own_key is not None:
            _write(rng, draft, run)
            run.has_job = rng.random() < 0.5
            if run.has_job:
                draft.put(self._receipts, run.stamp.encode())
            if not run.has_job or rng.random() < 0.3:
                draft[own_key], run.writes[own_key] = Record(run.stamp), run.stamp
        if rng.random() < 0.1:
            raise Declined(run)
        return run

    async def write_plainly(self) -> None:
        """Change a record as another tool would. A record that is created again has the version 0 again."""
        client, rng = self._client, self._world.rng
        path, sample = f"{RECORDS}/{rng.choice(KEYS)}", rng.random()
        data = json.dumps({"stamp": self._program.new_value()}).encode() if rng.random() < 0.8 else b"no JSON"
        with suppress(NoNode, NodeExists, NotEmpty):
            if sample < 0.3:
                await client.create(path, data, make_parents=True)
            elif sample < 0.5:
                await client.set(path, data)
            elif sample < 0.7:
                await client.delete(path)
            elif sample < 0.95:
                await client.transaction(Delete(path), Create(path, data))
            else:
                await client.delete(RECORDS, recursive=True)


@asynccontextmanager
async def _opened(program: Program, client: Client) -> AsyncIterator[_User]:
    """Open a replica, with as many attempts as it takes, and check each state that it reaches."""
    known = program.world.frontier()
    async with program.entered(lambda: client.replicated(RECORDS, Record)) as replica, trio.open_nursery() as nursery:
        user = _User(program, client, replica)
        user.check_replica(known, SYNCED)
        nursery.start_soon(user.follow)
        yield user
        nursery.cancel_scope.cancel()


async def _crash(program: Program) -> None:
    """Run a further process on the program's machine. The process crashes during one of its first updates: it sends
    nothing any more."""
    world, machine = program.world, program.host
    process = Host(machine.number, machine.environment, machine.scheduler, machine.resolve)
    updates, is_due = world.rng.randint(0, 5), trio.Event()

    async def work() -> None:
        async with program.connect(process) as client, _opened(program, client) as user:
            for number in count():
                if number == updates:
                    is_due.set()
                await program.concurrently(user.write)
                if number >= updates:
                    await trio.sleep_forever()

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
            await trio.sleep(CRASH_EVERY / 4)


async def replicated(program: Program) -> None:
    world = program.world

    def difference(_: object) -> str:
        if not user.is_live:
            return "it is not live"
        known, actual = {key: stamp for key, stamp in user.copy.items() if stamp}, world.serial_order.present()
        return "" if known == actual else f"it has {known}, the tree has {actual}"

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_start_further_processes, program)
        while True:
            async with _opened(program, program.client) as user:
                operations = (
                    *[user.write] * 6,
                    *[user.read, user.write_plainly] * 2,
                    *(user.write_as_holder, user.write_with_old_fence, user.sync),
                )
                with trio.move_on_after(world.rng.expovariate(1 / REOPEN_EVERY)) as reopening:
                    await program.repeat(partial(program.concurrently, *operations))
                if not reopening.cancelled_caught:
                    await program.expect("a replica reaches the newest state", difference)
                    return
