"""The program `changes`: clients change a subtree in every way, and follow it with watches that resume from a zxid.

Each client has one watch at a time, whose change sets `tests.sim.checks.change_sets` checks. The client reads slowly
now and then, and opens the watch again: at its position, at an earlier position, or at the present. Each client also
reads the past (`tests.sim.programs.past`).
"""

from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, Literal

import trio

from coord.testing.sim.violation import Violation
from coord_client._checks import Check
from coord_client._operations.changes import ChangeStream
from coord_client._operations.transaction import Create, Delete, Op, Set
from coord_protocol.errors import BadVersion, HistoryCompacted, NodeExists, NoNode, NotEmpty
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE, Permission
from tests.sim.checks.change_sets import WatchModel
from tests.sim.programs.past import PastReader
from tests.sim.programs.program import EXPECTED, Program, Znodes

ROOT: Final = "/watched"

PLAIN: Final = tuple(f"{ROOT}/{name}" for name in ("a/b", "a/b/c", "a/d", "ab"))
"""Persistent znodes that the clients create, write and delete. "ab" begins like the subtree "a", but is not in it."""

SECRET: Final = f"{ROOT}/secret"
"""A znode that at times only one client may read."""

CONTAINER: Final = f"{ROOT}/a/container"

WATCHED: Final = (*[(ROOT, True)] * 3, (f"{ROOT}/a", True), (f"{ROOT}/a/b", True), (ROOT, False), (f"{ROOT}/a", False))
"""Path of a watch, and whether the watch is recursive."""

REFUSALS: Final = (BadVersion, NodeExists, NoNode, NotEmpty)


def _address_of(program: Program) -> str:
    return f"10.0.0.{program.host.number}"


class _Writer:
    """The changes that one client makes."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self._client = program.client
        self._rng = program.world.rng

    async def step(self) -> None:
        kinds = (*[self._plain, self._multi, self._secret] * 2, self._ephemeral, self._leased, self._expiring)
        self._program.isolate_now_and_then()
        with suppress(*REFUSALS):
            await self._rng.choice(kinds)()

    def _value(self) -> bytes:
        return self._program.new_value().encode()

    def _new_path(self) -> str:
        return f"{ROOT}/a/{self._program.new_value()}"

    async def _plain(self) -> None:
        path = self._rng.choice((*PLAIN, self._new_path()))
        try:
            await self._client.create(path, self._value(), make_parents=True)
        except NodeExists:
            await (self._client.delete(path) if self._rng.random() < 0.4 else self._client.set(path, self._value()))

    async def _multi(self) -> None:
        """Send a transaction that changes some znodes more than once. Its last operation may be refused."""
        path, other = self._new_path(), self._rng.choice(PLAIN)
        operations: list[Op] = [
            Set(f"{ROOT}/a", self._value()),
            Create(path, self._value()),
            Create(f"{path}/child-", self._value(), sequence=True),
            Set(path, self._value()),
            Delete(f"{path}/child-0000000000"),
            Delete(path),
        ]
        del operations[self._rng.choice((2, 4, 6, 6)) :]
        last: tuple[Op, ...] = Set(ROOT, self._value()), Create(other), Delete(other), Check(ROOT, 1)
        try:
            await self._client.transaction(*operations, self._rng.choice(last))
        except REFUSALS:
            self._program.world.cluster.trace.mark("watched multi refused")

    async def _secret(self) -> None:
        closed = (
            ACL(Permission.ALL & ~Permission.READ, "world", "anyone"),
            ACL(Permission.READ, "ip", _address_of(self._program)),
        )
        acl, sample = self._rng.choice((closed, OPEN_ACL_UNSAFE)), self._rng.random()
        try:
            await self._client.transaction(Set(SECRET, self._value()), Set(ROOT, self._value()))
        except NoNode:
            await self._client.create(SECRET, self._value(), acl=acl)
        else:
            await (self._client.delete(SECRET) if sample < 0.2 else self._client.set_acl(SECRET, acl))

    async def _ephemeral(self) -> None:
        await self._client.create(self._new_path(), self._value(), ephemeral=True)

    async def _leased(self) -> None:
        """Create two znodes that end together: when their lease is released, or when it expires."""
        lease = self._client.lock(self._new_path()).lease(self._program.name)
        await lease.acquire(ttl=1.0)
        for _ in range(2):
            await lease.create(self._new_path(), self._value())
        if self._rng.random() < 0.5:
            await lease.release()

    async def _expiring(self) -> None:
        """Create a znode with a TTL in a container. The servers delete both."""
        with suppress(NodeExists):
            await self._client.create(CONTAINER, container=True)
        await self._client.create(f"{CONTAINER}/ttl-", self._value(), sequence=True, ttl=0.2)

    async def delete_container(self) -> None:
        """Delete the container if it has no children. The servers keep a container that never had a child."""
        with suppress(NoNode, NotEmpty):
            await self._client.delete(CONTAINER)


class _Watcher:
    """The watches of one client, one after the other."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self._world = program.world
        self.model: WatchModel | None = None
        """Model of the present watch; None until a watch that begins at the present is open."""

    async def run(self) -> None:
        world, rng = self._world, self._world.rng
        path, is_recursive = rng.choice(WATCHED)
        while True:
            try:
                await self._watch(path, is_recursive=is_recursive)
            except EXPECTED:  # only while the watch is opened
                await trio.sleep(0.1)
                continue
            except HistoryCompacted as error:
                world.cluster.trace.mark("watch position too old")
                if self.model is not None and self.model.position >= world.cluster.invariants.newest_history_start:
                    raise Violation(
                        "only a forgotten position is too old", f"{self.model.position}: {error}"
                    ) from error
                self.model = None
                await trio.sleep(0.1)
                continue
            if rng.random() < 0.5:  # otherwise the next watch continues this watch
                path, is_recursive = rng.choice(WATCHED)
                after = rng.choice((0, *[change.zxid for change in world.committed.changes()[-60::6]]))
                self.model = WatchModel(world.committed, _address_of(self._program), path, is_recursive, after)

    async def _watch(self, path: str, *, is_recursive: bool) -> None:
        """Open a watch at the model's position, and read it for a while."""
        world, client = self._world, self._program.client
        known, session, token = world.frontier(), client.session_id, client.session.last_zxid
        after: int | Literal["now"] = "now" if self.model is None else self.model.position
        async with client.watch(path, recursive=is_recursive, after=after) as changes:
            if self.model is None:
                self.model = WatchModel(world.committed, _address_of(self._program), path, is_recursive, changes.zxid)
                if changes.zxid < known:
                    raise Violation("a watch repeats no event", f"now is {changes.zxid}, but {known} was applied")
            try:
                with trio.move_on_after(inf if world.is_stopping else world.rng.choice((0.3, 1.0, 3.0, 10.0, inf))):
                    await self._read(changes, self.model, session, token)
            except EXPECTED as error:
                raise Violation("a watch continues by itself", repr(error)) from error
            self.model.on_position(changes.zxid)

    async def _read(self, changes: ChangeStream, model: WatchModel, session: int, token: int) -> None:
        """Read and check change sets for ever. Before the watch was opened, `session` had seen the zxid `token`."""
        program, rng = self._program, self._world.rng
        while True:
            model.on_position(changes.zxid)
            with trio.move_on_after(program.moment() if rng.random() < 0.1 else inf), program.counted("change set"):
                change_set = await anext(changes)
                model.on_change_set(change_set, token if program.client.session_id == session else 0)
            if rng.random() < 0.05 and not self._world.is_stopping:
                await trio.sleep(rng.uniform(0.0, 2.0))


async def changes(program: Program) -> None:
    writer, watcher = _Writer(program), _Watcher(program)

    def difference(znodes: Znodes) -> object:
        if watcher.model is None:
            return "the watch is not open"
        return (missing := watcher.model.missing()) and f"the watch has not delivered {missing}"

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher.run)
        nursery.start_soon(program.repeat, PastReader(program, (ROOT, f"{ROOT}/a", f"{ROOT}/a", PLAIN[0])).step)
        await program.retry(partial(program.client.ensure_path, f"{ROOT}/a"))
        await program.repeat(writer.step)
        await program.retry(writer.delete_container)
        await program.expect("watches reach the newest state", difference)
        nursery.cancel_scope.cancel()
