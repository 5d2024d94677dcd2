"""Workload that breaks its own connection at each step of each kind of numbered write, in each kind of subtree.

A *case* is a kind of write, a subtree, and the steps at which the connection breaks (`tests.sim.faults.breaks`). The
clients of a run take the cases from one shuffled list. Other writes are pipelined before and behind the chosen write.
A case counts as reached, and gets a mark, if all its breaks have happened and the write is answered in its session.

`tests.sim.checks.exactly_once` checks the outcomes, and `tests.sim.programs.tally` the effects in CRDT subtrees.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

import trio

from coord.testing.sim.violation import Violation
from coord_protocol.errors import Code
from coord_protocol.extensions.operators import EndLeaseRequest
from coord_protocol.extensions.znodes import AddRequest, EnsurePathRequest, PutProtectedRequest, PutTTLRequest
from coord_protocol.jute import Record
from coord_protocol.leases import (
    ANY_TOKEN,
    AcquireLeaseRequest,
    CreateWithLeaseRequest,
    LeaseResponse,
    ReleaseLeaseRequest,
    RenewLeaseRequest,
    TakeOverLeaseRequest,
)
from coord_protocol.multi import Operation, encode_multi_request
from coord_protocol.policies import DataType, Policy, SubtreeConsistency
from coord_protocol.queues import (
    ClaimRequest,
    ClaimResponse,
    CreateDelayedRequest,
    Settlement,
    SettleRequest,
    item_prefix,
)
from coord_protocol.records import OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    CheckVersionRequest,
    CreateMode,
    CreateTTLRequest,
    DeleteRequest,
    OpCode,
    SetACLRequest,
    SetDataRequest,
)
from tests.sim.checks.exactly_once import PLAIN_REGISTER
from tests.sim.faults.breaks import Plan, Step
from tests.sim.programs.tally import PATH as COUNTER
from tests.sim.workloads.session import CheckedSession, SimulatedRequest
from tests.sim.workloads.world import SET, WorkloadWorld, create, ensure, ensure_policy

type Write = tuple[OpCode, Record | bytes]

CHAIN: Final = "/i-chain"
MAXIMUM: Final = "/i-max"

IN_LOG: Final = {
    "plain": ("/i-plain", None),
    "linearizable": ("/i-linearizable", Policy(SubtreeConsistency.LINEARIZABLE)),
    "chain": (CHAIN, Policy(is_chain=True)),
}
IN_CRDT: Final = {
    "counter": (COUNTER, Policy(type=DataType.COUNTER)),
    "max": (MAXIMUM, Policy(type=DataType.MAXIMUM)),
    "register": (PLAIN_REGISTER, Policy(type=DataType.REGISTER)),
    "set": (SET, Policy(type=DataType.SET)),
}
SUBTREES: Final = IN_LOG | IN_CRDT
"""Root and policy of each subtree."""

BREAKS_OUTSIDE_OF_LOG: Final = (
    *((Step.SENT,), (Step.DELAYED,), (Step.ARRIVED,), (Step.ANSWERED,)),
    *((Step.ANSWERED, Step.RECALL_ARRIVED), (Step.ANSWERED, Step.RECALL_ANSWERED)),
    *((Step.SENT, Step.ARRIVED), (Step.SENT, Step.ANSWERED)),  # the second break hits the repetition
)
BREAKS: Final = (*BREAKS_OUTSIDE_OF_LOG, (Step.PROPOSED,), (Step.COMMITTED,), (Step.APPLIED,))

TTL_MS: Final = 1000
OWNER: Final = "job"


class Case(NamedTuple):
    kind: str
    subtree: str
    steps: tuple[Step, ...]

    @property
    def mark(self) -> str:
        return f"interrupted write: {self.kind} in {self.subtree}, {' and '.join(self.steps)}"


@dataclass(slots=True)
class _Writer:
    """One client. A method that is named in `KINDS` sends what its write needs before, and returns that write."""

    client: CheckedSession
    world: WorkloadWorld
    subtree: str = "plain"
    count: int = 0

    @property
    def home(self) -> str:
        """This client's znode in the present subtree. A CRDT subtree is shared."""
        root, _ = SUBTREES[self.subtree]
        return root if self.subtree in IN_CRDT else f"{root}/{self.client.number}"

    async def play(self, case: Case) -> bool:
        """Send the case's write with its breaks. Return whether the case was reached."""
        client, world, self.subtree = self.client, self.world, case.subtree
        await client.connected()
        write = await KINDS[case.kind](self)
        if write is None or client.session.transport is None:
            return False
        session_id, plans = client.session_id, world.cluster.invariants.breaks.plans
        before = [self._send_other() for _ in range(world.rng.choice((0, 1, 2)))]
        call = self._send(case.subtree, *write)
        behind = [self._send_other() for _ in range(world.rng.choice((0, 1, 2)))]
        plan = plans[session_id] = Plan(client.host, client.session, call, deque(case.steps))
        for each in (*before, call, *behind):
            await each
        del plans[session_id]
        is_answered = call.is_ok or (case.subtree, call.error) in _RESULTS_OF_REPETITIONS
        if plan.steps or not is_answered:
            return False
        world.cluster.trace.mark(case.mark)
        if before and behind:
            world.cluster.trace.mark(f"interrupted pipeline: {' and '.join(case.steps)}")
        return True

    def _send_other(self) -> SimulatedRequest:
        """Send a write whose repetition would show: to the CRDT counter, or to a subtree of the log."""
        subtree = self.world.rng.choice((*_log_subtrees(self.world), "counter"))
        root, _ = SUBTREES[subtree]
        return self._send(subtree, OpCode.SET_DATA, SetDataRequest(root, b"+1", -1))

    def _send(self, subtree: str, opcode: OpCode, record: Record | bytes) -> SimulatedRequest:
        world, checker = self.world, self.client.checker

        def on_answer(call: SimulatedRequest) -> None:
            if subtree == "counter":
                world.tally.answered += call.is_ok
                world.tally.unanswered -= call.is_ok
            elif subtree == "set" and call.error in (Code.OK, Code.NODE_EXISTS):
                if call.error == Code.NODE_EXISTS and not call.is_repeated:
                    raise Violation("a new element does not exist", f"{checker.who}: {record!r}")
                world.elements.add(record.path)
            elif opcode == OpCode.CLAIM and call.is_ok and not call.is_recalled:
                claim = ClaimResponse.decode(call.answer)
                if claim.is_watched:
                    checker.data_watches[claim.path] = call.zxid

        call = self.client.send(opcode, record, on_answer)
        world.tally.unanswered += subtree == "counter" and call.was_sent
        return call

    def _new_path(self) -> str:
        self.count += 1
        return f"{self.home}/{self.client.number}-{self.count}"

    def _lease_new_lock(self) -> str:
        """Send a request for a lease on a new lock, and return the lock's path."""
        lock = self._new_path()
        self.client.send(*_acquire_lease(lock))
        return lock

    def _put(self) -> None:
        item = create(f"{self.home}/items/{item_prefix(0)}", b"job", CreateMode.PERSISTENT_SEQUENTIAL)
        self.client.send(*_multi(_ensure_path(f"{self.home}/items"), (OpCode.CREATE, item)))

    # The kinds of writes.

    async def create(self) -> Write:
        if self.subtree in IN_CRDT:
            return OpCode.CREATE, create(self._new_path(), b"")
        return OpCode.CREATE, create(f"{self.home}/e-", b"", CreateMode.EPHEMERAL_SEQUENTIAL)

    async def create2(self) -> Write:
        mode = CreateMode.PERSISTENT if self.subtree in IN_CRDT else CreateMode.EPHEMERAL
        return OpCode.CREATE2, create(self._new_path(), b"", mode)

    async def create_container(self) -> Write:
        return OpCode.CREATE_CONTAINER, create(self._new_path(), b"", CreateMode.CONTAINER)

    async def put_ttl(self) -> Write:
        return OpCode.PUT_TTL, PutTTLRequest(self._new_path(), b"", OPEN_ACL_UNSAFE, TTL_MS)

    async def put_protected(self) -> Write:
        return OpCode.PUT_PROTECTED, PutProtectedRequest(self._new_path(), b"", OPEN_ACL_UNSAFE, TTL_MS)

    async def create_ttl(self) -> Write:
        mode = CreateMode.PERSISTENT_WITH_TTL
        return OpCode.CREATE_TTL, CreateTTLRequest(self._new_path(), b"", OPEN_ACL_UNSAFE, mode, TTL_MS)

    async def create_with_lease(self) -> Write:
        lock = self._lease_new_lock()
        record = CreateWithLeaseRequest(self._new_path(), b"", OPEN_ACL_UNSAFE, False, lock, OWNER, ANY_TOKEN)
        return OpCode.CREATE_WITH_LEASE, record

    async def delete(self) -> Write:
        path = self._new_path()
        self.client.send(OpCode.CREATE, create(path, b"", CreateMode.EPHEMERAL))
        return OpCode.DELETE, DeleteRequest(path, -1)

    async def set_data(self) -> Write:
        return OpCode.SET_DATA, SetDataRequest(self.home, b"+1" if self.subtree == "counter" else b"1", -1)

    async def set_acl(self) -> Write:
        return OpCode.SET_ACL, SetACLRequest(self.home, OPEN_ACL_UNSAFE, -1)

    async def multi(self) -> Write:
        return _multi(await self.create(), await self.set_data())

    async def failing_multi(self) -> Write:
        return _multi(await self.set_data(), (OpCode.CHECK, CheckVersionRequest(self.home, 1 << 30)))

    async def add(self) -> Write:
        path = f"{self.home}/sums/sum"
        return _multi(_ensure_path(path), (OpCode.ADD, AddRequest(path, "1", "0", False)))

    async def create_delayed(self) -> Write:
        item = CreateDelayedRequest(f"{self.home}/items/{item_prefix(0)}", b"job", OPEN_ACL_UNSAFE, 100)
        return _multi(_ensure_path(f"{self.home}/items"), (OpCode.CREATE_DELAYED, item))

    async def claim(self) -> Write:
        self._put()
        return OpCode.CLAIM, ClaimRequest(f"{self.home}/items", "", 100, False)

    async def settle(self) -> Write | None:
        call = self._send(self.subtree, *await self.claim())
        await call
        if not call.is_ok or not call.answer or not (path := ClaimResponse.decode(call.answer).path):
            return None
        return _multi((OpCode.SETTLE, SettleRequest(path, self.world.rng.choice(list(Settlement)), 100, "failed")))

    async def acquire_lease(self) -> Write:
        return _acquire_lease(self._new_path())

    async def renew_lease(self) -> Write:
        return OpCode.RENEW_LEASE, RenewLeaseRequest(self._lease_new_lock(), OWNER, ANY_TOKEN, TTL_MS)

    async def release_lease(self) -> Write:
        return OpCode.RELEASE_LEASE, ReleaseLeaseRequest(self._lease_new_lock(), OWNER, ANY_TOKEN)

    async def take_over_lease(self) -> Write:
        return OpCode.TAKE_OVER_LEASE, TakeOverLeaseRequest(self._lease_new_lock(), OWNER, ANY_TOKEN)

    async def end_lease(self) -> Write | None:
        call = self.client.send(*await self.acquire_lease())
        await call
        if not call.is_ok:
            return None
        lease_id = LeaseResponse.decode(call.answer).token  # one command has created the contender and the lease
        return OpCode.END_LEASE, EndLeaseRequest(lease_id)

    async def erase_history(self) -> Write:
        return OpCode.ERASE_HISTORY, b""


_WITH_PATH: Final = (
    *(_Writer.create, _Writer.create2, _Writer.create_container, _Writer.create_ttl, _Writer.create_with_lease),
    *(_Writer.put_ttl, _Writer.put_protected),
    *(_Writer.delete, _Writer.set_data, _Writer.set_acl, _Writer.multi, _Writer.failing_multi, _Writer.add),
    *(_Writer.create_delayed, _Writer.claim, _Writer.settle),
    *(_Writer.acquire_lease, _Writer.renew_lease, _Writer.release_lease, _Writer.take_over_lease),
)
_WITHOUT_PATH: Final = (_Writer.end_lease, _Writer.erase_history)

KINDS: Final[dict[str, Callable[[_Writer], Awaitable[Write | None]]]] = {
    method.__name__: method for method in (*_WITH_PATH, *_WITHOUT_PATH)
}

_OF_CRDT: Final = (
    *(("set_data", "counter"), ("set_data", "max"), ("set_data", "register")),
    *(("create", "set"), ("create2", "set")),
)

_RESULTS_OF_REPETITIONS: Final = {("register", Code.REQUEST_TIMEOUT), ("set", Code.NODE_EXISTS)}
"""The errors with which a CRDT subtree may answer a write that is sent again."""

CASES: Final = (
    *(Case(kind.__name__, subtree, steps) for kind in _WITH_PATH for subtree in IN_LOG for steps in BREAKS),
    *(Case(kind.__name__, "plain", steps) for kind in _WITHOUT_PATH for steps in BREAKS),
    *(Case(kind, subtree, steps) for kind, subtree in _OF_CRDT for steps in BREAKS_OUTSIDE_OF_LOG),
)


async def interruptions(client: CheckedSession, world: WorkloadWorld) -> None:
    writer, subtrees = _Writer(client, world), (*_log_subtrees(world), *IN_CRDT)
    for writer.subtree in subtrees:
        root, policy = SUBTREES[writer.subtree]
        await ensure(client, world, root)
        if policy is not None:
            await ensure_policy(client, world, root, policy)
        if writer.home != root:
            await ensure(client, world, writer.home)
    while not world.is_stopping:
        if not world.cases:
            world.cases += [index for index, case in enumerate(CASES) if case.subtree in subtrees]
            world.rng.shuffle(world.cases)
        index = world.cases.pop()
        if not await writer.play(CASES[index]):
            world.cases.insert(0, index)
        await trio.sleep(world.think_time())


def _log_subtrees(world: WorkloadWorld) -> list[str]:
    """Return the subtrees of the log. Only runs with a chain have the clocks that a chain needs."""
    return [subtree for subtree in IN_LOG if subtree != "chain" or world.has_chain]


def _acquire_lease(lock: str) -> Write:
    return OpCode.ACQUIRE_LEASE, AcquireLeaseRequest(f"{lock}/a__lock__", OWNER, TTL_MS, OPEN_ACL_UNSAFE, "", False)


def _multi(*operations: Operation | Write) -> Write:
    return OpCode.MULTI, encode_multi_request(operations)


def _ensure_path(path: str) -> Operation:
    return OpCode.ENSURE_PATH, EnsurePathRequest(path, b"", OPEN_ACL_UNSAFE, CreateMode.PERSISTENT, 0)
