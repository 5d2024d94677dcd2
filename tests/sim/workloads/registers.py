"""Workload for the linearizability checker: writes, compare-and-set, sync + read, and plain reads of a few keys.

In a third of the runs, a policy makes the plain reads linearizable, too. In a quarter, the keys are replicated along a
chain, half of the clients only read, and reads also use exists and getChildren.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from coord_protocol.errors import Code
from coord_protocol.jute import Record
from coord_protocol.policies import Policy, SubtreeConsistency
from coord_protocol.records import Stat
from coord_protocol.requests import (
    Create2Response,
    DeleteRequest,
    GetChildren2Response,
    OpCode,
    SetDataRequest,
    SetDataResponse,
)
from tests.sim.consistency.history import Pending
from tests.sim.workloads.session import CheckedSession, SimulatedRequest
from tests.sim.workloads.world import (
    CHAIN_ROOT,
    SESSION_GONE,
    WorkloadWorld,
    children,
    create,
    ensure,
    ensure_policy,
    exists,
    read,
    sync,
)


async def register(client: CheckedSession, world: WorkloadWorld) -> None:
    root = CHAIN_ROOT if world.has_chain else "/r"
    await ensure(client, world, root)
    has_policy = world.has_chain or world.keys % 2 == 1
    if has_policy:
        policy = Policy(is_chain=True) if world.has_chain else Policy(SubtreeConsistency.LINEARIZABLE)
        await ensure_policy(client, world, root, policy)
    user = RegisterUser(client, world)
    # At a member that was partitioned, a client waits for its first write, and would not notice that reads are
    # answered.
    only_reads = world.has_chain and client.number % 2 == 0
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        await client.connected()
        path = f"{root}/{world.rng.randrange(world.keys)}"
        sample = world.rng.random()
        if (only_reads or sample < 0.5) and world.has_chain:
            reads = (user.read, user.read, user.read, user.test_existence, user.find_in_parent)
            await world.rng.choice(reads if only_reads else (*reads, user.sync_and_read))(path)
        elif sample < 0.35:
            await user.sync_and_read(path)
        elif sample < 0.5 and has_policy:
            await user.read(path)
        elif sample < 0.5:
            await read(client, world, path)
        else:
            await user.change(path)


@dataclass(slots=True)
class RegisterUser:
    """One client of the registers."""

    client: CheckedSession
    world: WorkloadWorld
    versions: dict[str, int] = field(default_factory=dict)
    """Newest version that the client knows, by path. Compare-and-set uses it."""

    count: int = 0

    async def change(self, path: str) -> None:
        """Send one write: set, compare-and-set or delete, or create if the client knows no version."""
        self.count += 1
        value = f"{self.client.number}.{self.count}"
        data = value.encode()
        known = self.versions.get(path)
        request: Record
        sample = self.world.rng.random()
        if known is None:
            pending = self._invoke(path, "create", value)
            opcode, request = OpCode.CREATE2, create(path, data)
        elif sample < 0.5:
            pending = self._invoke(path, "write", value)
            opcode, request = OpCode.SET_DATA, SetDataRequest(path, data, -1)
        elif sample < 0.9:
            pending = self._invoke(path, "cas", known, value)
            opcode, request = OpCode.SET_DATA, SetDataRequest(path, data, known)
        else:
            pending = self._invoke(path, "delete", -1)
            opcode, request = OpCode.DELETE, DeleteRequest(path, -1)
        call = self.client.send(opcode, request, lambda call: self._on_changed(pending, call, data))
        await call
        self._close(pending, call)

    def _on_changed(self, pending: Pending, call: SimulatedRequest, data: bytes) -> None:
        path = pending.key
        if call.error in SESSION_GONE:
            return
        if not call.is_ok:
            assert call.error is not None
            self._answer(pending, "refused", call.error)
            if call.error == Code.NO_NODE:
                self.versions.pop(path, None)
            elif call.error == Code.NODE_EXISTS:
                self.versions[path] = 0
        elif call.opcode == OpCode.DELETE:
            self._answer(pending, "gone")
            self.versions.pop(path, None)
        else:
            response = Create2Response if call.opcode == OpCode.CREATE2 else SetDataResponse
            stat: Stat = response.decode(call.answer).stat
            self._answer(pending, "ok", stat.version)
            self.world.values.on_read(self.client.who, path, stat, data)
            self.client.checker.on_write(path, stat, is_recalled=call.is_recalled)
            self.versions[path] = stat.version

    async def sync_and_read(self, path: str) -> None:
        """Send a linearizable read. It takes effect between the sending of the sync and the answer to the read."""
        pending = self._invoke(path, "read")
        synced = sync(self.client, self.world, path)
        await self._read(pending, lambda call: synced.is_ok)

    async def read(self, path: str) -> None:
        """Send a read that is linearizable because of the policy."""
        await self._read(self._invoke(path, "read"), self._has_policy)

    def _has_policy(self, call: SimulatedRequest) -> bool:
        """Return whether the server has answered under the policy that is still active."""
        return call.zxid >= self.world.chain_since

    async def test_existence(self, path: str) -> None:
        pending = self._invoke(path, "exists")
        call = exists(self.client, path, watch=self.world.rng.random() < 0.5)
        await call
        self._close_test(pending, call, is_present=call.is_ok)

    async def find_in_parent(self, path: str) -> None:
        pending = self._invoke(path, "exists")
        parent, _, name = path.rpartition("/")
        call = children(self.client, parent)
        await call
        self._close_test(
            pending, call, is_present=call.is_ok and name in GetChildren2Response.decode(call.answer).children
        )

    def _close_test(self, pending: Pending, call: SimulatedRequest, *, is_present: bool) -> None:
        if call.error in (Code.OK, Code.NO_NODE) and self._has_policy(call):
            self._answer(pending, *(("present",) if is_present else ("refused", Code.NO_NODE.value)))
        self._close(pending, call)

    async def _read(self, pending: Pending, is_linearizable: Callable[[SimulatedRequest], bool]) -> None:
        path = pending.key

        def judge(stat: Stat | None, data: bytes | None) -> None:
            if not is_linearizable(call):
                return
            if stat is None or data is None:
                self.versions.pop(path, None)
                self._answer(pending, "refused", Code.NO_NODE.value)
            else:
                self.versions[path] = stat.version
                self._answer(pending, "is", stat.version, data.decode())

        call = read(self.client, self.world, path, judge=judge)
        await call
        self._close(pending, call)

    def _invoke(self, path: str, *call: str | int) -> Pending:
        return self.world.history.invoke(self.client.number, path, trio.current_time(), *call)

    def _answer(self, pending: Pending, *result: str | int) -> None:
        self.world.history.answer(pending, trio.current_time(), *result)

    def _close(self, pending: Pending, call: SimulatedRequest) -> None:
        """Settle an operation without a usable answer: lost if it was sent and not answered, otherwise ignored."""
        if pending.is_open and call.was_sent and call.is_lost:
            self.world.history.lose(pending)
        elif pending.is_open:
            self.world.history.forget(pending)
