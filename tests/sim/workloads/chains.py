"""Workloads that set and clear the policy `kind=chain` while other clients use the subtrees.

    chain_spread   makes chain subtrees of the other workloads' subtrees, so that all their checks apply to the chain
    chain_switch   clears the policy of the registers' chain subtree, and sets it again
    chain_end      runs last, and clears all these policies

`tests.sim.checks.chain` checks the answers about all chain znodes.
"""

from math import inf
from typing import Final

import trio

from coord_protocol.errors import Code
from coord_protocol.policies import POLICY_PATH, Policy, SubtreeConsistency, policy_path
from coord_protocol.requests import GetDataResponse, OpCode, SetDataRequest
from tests.sim.checks.chain import CHAIN_POLICY
from tests.sim.programs.program import Znodes
from tests.sim.workloads.interruptions import CHAIN
from tests.sim.workloads.session import CheckedSession
from tests.sim.workloads.world import CHAIN_ROOT, WorkloadWorld, ensure, ensure_policy, read, sync

SUBTREES: Final = ("/w", "/e", "/p/a", "/q", "/d", "/grants", "/queues", "/groups", "/records", "/watched")
"""Subtrees of other workloads. "/p/b" stays plain, so the multis of `pair` span plain znodes and chain znodes."""

OTHER_POLICIES: Final = (b"", b"", str(Policy(SubtreeConsistency.LINEARIZABLE)).encode())


def carry_registers_over(world: WorkloadWorld, znodes: Znodes) -> None:
    """Tell the clients of a recovered cluster which registers it has, and whether their policy is set."""
    for path in (f"{CHAIN_ROOT}/{key}" for key in range(world.keys)):
        if path in znodes:
            world.history.initial[path] = znodes[path].version, (znodes[path].data or b"").decode()
    policy = znodes.get(policy_path(CHAIN_ROOT))
    if policy is not None and policy.data != CHAIN_POLICY:
        world.chain_since = inf


async def chain_spread(client: CheckedSession, world: WorkloadWorld) -> None:
    await ensure(client, world, POLICY_PATH)
    await ensure(client, world, policy_path("/p"))
    for root in SUBTREES:
        await ensure(client, world, policy_path(root), CHAIN_POLICY)


async def chain_switch(client: CheckedSession, world: WorkloadWorld) -> None:
    await ensure_policy(client, world, CHAIN_ROOT, Policy(is_chain=True))
    while not world.is_stopping:
        await trio.sleep(world.rng.expovariate(1 / 0.7))
        world.chain_since = inf
        await _write_policy(client, world, world.rng.choice(OTHER_POLICIES))
        await trio.sleep(world.rng.choice((0.0, 0.05, 1.0)) * world.rng.random())
        world.chain_since = await _write_policy(client, world, CHAIN_POLICY)


async def chain_end(client: CheckedSession, world: WorkloadWorld) -> None:
    """Clear all chain policies. Otherwise the members would renew their leases, and the cluster would never be idle."""
    paths = [policy_path(root) for root in (CHAIN_ROOT, CHAIN, *SUBTREES)]
    while paths:
        await client.connected()
        calls = {path: client.send(OpCode.SET_DATA, SetDataRequest(path, b"", -1)) for path in paths}
        for call in calls.values():
            await call
        paths = [path for path, call in calls.items() if call.error not in (Code.OK, Code.NO_NODE)]


async def _write_policy(client: CheckedSession, world: WorkloadWorld, text: bytes) -> float:
    """Return the zxid of the write; infinity if the workloads stop first.

    The write is conditional, so that an earlier attempt without an answer cannot take effect after it.
    """
    path = policy_path(CHAIN_ROOT)
    while not world.is_stopping:
        await client.connected()
        sync(client, world)
        current = read(client, world, path)
        await current
        if current.is_ok:
            version = GetDataResponse.decode(current.answer).stat.version
            written = client.send(OpCode.SET_DATA, SetDataRequest(path, text, version))
            await written
            if written.is_ok:
                return written.zxid
        await trio.sleep(0.05)
    return inf
