"""Workloads that reach the server's limits (`tests.sim.generator.limits`), or that change what the other requests mean.

    bulk       bursts of values and names that are as long as the limits allow; in the chain subtree, if there is one
    elements   bursts of new znodes in a CRDT set. In the end, the set has each element that was acknowledged
    policies   changes the policy of a subtree again and again, and uses the subtree in between

The replay of the writes (`tests.sim.consistency.replay`) checks the answers about plain znodes and chain znodes.
"""

from typing import Final

import trio

from coord_protocol.frames import REQUEST_HEADER
from coord_protocol.paths import MAX_PATH_LENGTH
from coord_protocol.policies import DataType, Policy, SubtreeConsistency, policy_path
from coord_protocol.requests import DeleteRequest, OpCode, SetDataRequest
from tests.sim.workloads.basic import set_data
from tests.sim.workloads.session import CheckedSession, SimulatedRequest
from tests.sim.workloads.world import CHAIN_ROOT, SET, WorkloadWorld, children, create, ensure, ensure_policy, read

BULK_BYTES: Final = 3 << 20
"""Bytes after which a client of `bulk` stops. More would only make the run slow."""

MAX_ELEMENTS: Final = 60
"""Number of elements after which a client of `elements` stops."""


async def bulk(client: CheckedSession, world: WorkloadWorld) -> None:
    rng, root = world.rng, CHAIN_ROOT if world.has_chain else "/b"
    await ensure(client, world, root)
    if world.has_chain:
        await ensure_policy(client, world, root, Policy(is_chain=True))
    path = _name(f"{root}/bulk-{client.number}", world)
    await ensure(client, world, path)
    max_data_bytes = world.request_bytes - REQUEST_HEADER.size - len(SetDataRequest(path, b"", -1).encode())
    written = 0
    while not world.is_stopping and written < BULK_BYTES:
        await trio.sleep(2 * world.think_time())
        await client.connected()
        calls = []
        for _ in range(rng.choice((1, 1, 2, 4))):
            length = rng.choice((max_data_bytes, max_data_bytes, rng.randint(0, max_data_bytes), 0))
            data = f"{client.number}.{written}".encode().ljust(length, b"x")
            written += len(data)
            calls.append(set_data(client, path, data))
            calls += [read(client, world, path) for _ in range(rng.choice((0, 0, 1, 3)))]
        if rng.random() < 0.2:
            calls.append(children(client, root))
        await _all_of(calls)
    await client.connected()
    await client.send(OpCode.DELETE, DeleteRequest(path, -1))


async def elements(client: CheckedSession, world: WorkloadWorld) -> None:
    await ensure(client, world, SET)
    await ensure_policy(client, world, SET, Policy(type=DataType.SET))
    count = 0

    def add(path: str) -> SimulatedRequest:
        def on_answer(call: SimulatedRequest) -> None:
            if call.is_ok:
                world.elements.add(path)

        return client.send(OpCode.CREATE, create(path, b""), on_answer)

    while not world.is_stopping and count < MAX_ELEMENTS:
        await trio.sleep(world.rng.expovariate(1 / 0.4))
        await client.connected()
        # The client does not wait for the answers: a server without a leader holds them back after a while.
        for _ in range(world.rng.choice((1, 1, 1, 8))):
            count += 1
            add(_name(f"{SET}/{client.number}.{count}", world, share=0.02))
    await client.connected()
    await client.send(OpCode.CLOSE_SESSION, b"")  # waiting for the end of its long timeout would make the run slow


async def policies(client: CheckedSession, world: WorkloadWorld) -> None:
    await ensure(client, world, "/y")
    await ensure_policy(client, world, "/y", Policy(SubtreeConsistency.LINEARIZABLE))
    count = 0
    while not world.is_stopping:
        await trio.sleep(3 * world.think_time())
        await client.connected()
        count += 1
        text = str(Policy(world.rng.choice(list(SubtreeConsistency)))).encode()
        await _all_of(
            [
                client.send(OpCode.SET_DATA, SetDataRequest(policy_path("/y"), text, -1)),
                set_data(client, "/y", f"{client.number}.{count}".encode()),
                read(client, world, "/y"),
            ]
        )


def _name(path: str, world: WorkloadWorld, share: float = 0.3) -> str:
    """Return `path`, or in `share` of the cases a path that begins with it and has the maximum length."""
    return path.ljust(MAX_PATH_LENGTH, "n") if world.rng.random() < share else path


async def _all_of(calls: list[SimulatedRequest]) -> None:
    for call in calls:
        await call
