"""Four textbook examples of consistency, played by two clients on a local cluster.

sequential, not linearizable     Lamport, "How to make a multiprocessor computer …" (1979); Herlihy and Wing (1990)
lost update                      two clients replace the same value, and a multi-value register keeps both
concurrent increments            two clients count, and a CRDT counter has both
dirty read                       a server of the chain has a write, and shows it only when all members have it
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

import trio

from coord.admin import Admin
from coord.testing.local.cluster import LocalCluster
from coord_client import Client, connect

LINK_DELAY: Final = 0.1  # seconds; long enough to read while a write is on its way through the chain
PAUSE: Final = 0.01  # seconds between two reads of a client that waits for a value
EXAMPLE_TIMEOUT: Final = 20.0  # seconds; each example takes less than one second


async def replay(cluster: LocalCluster) -> AsyncIterator[tuple[str, list[str]]]:
    """Yield the title of each example and what happened. The cluster must be new."""
    async with AsyncExitStack() as stack:
        clients = {
            member: await stack.enter_async_context(connect(cluster.address(member))) for member in cluster.members
        }
        leader = await cluster.leader()
        follower = next(member for member in cluster.members if member != leader)
        a, b = clients[leader], clients[follower]
        for title, play in {
            "Sequential, but not linearizable": partial(stale_read, cluster, a, b, follower),
            "A lost update": partial(lost_update, a, b),
            "Concurrent increments": partial(concurrent_increments, a, b),
            "A dirty read waits for the chain": partial(dirty_read, cluster, clients),
        }.items():
            with trio.fail_after(EXAMPLE_TIMEOUT):
                steps = await play()
            yield title, steps


async def stale_read(cluster: LocalCluster, a: Client, b: Client, server_of_b: int) -> list[str]:
    """B reads an old value after A's write was acknowledged."""
    await a.create("/limit", b"1")
    await b.sync()
    cluster.network.isolate(server_of_b)
    await a.set("/limit", b"2")
    stale = (await b.get("/limit")).data
    cluster.network.heal()
    current = (await b.reads("linearizable").get("/limit")).value.data
    return [
        "A writes 2 while the server of B is cut off. The write is acknowledged",
        f"B reads {stale.decode()}: its reads show all writes in order, but later",
        f"B reads {current.decode()} with a linearizable read, which waits for a quorum",
    ]


async def lost_update(a: Client, b: Client) -> list[str]:
    """Both clients replace the same text."""
    await a.create("/colour", b"green")
    await a.set("/colour", b"red")
    await b.set("/colour", b"blue")
    plain = (await b.get("/colour")).data

    await Admin(a).set_policy("/colours", "kind=crdt type=register")
    of_a, of_b = a.crdt.register("/colours/sky"), b.crdt.register("/colours/sky")
    seen = (await of_a.write("green")).seen
    await b.sync()
    await of_a.write("red", seen)
    await of_b.write("blue", seen)
    while len((both := await of_b.read()).texts) < 2:
        await trio.sleep(PAUSE)
    after = await of_b.write("purple", both.seen)
    return [
        "A and B read green. A writes red, then B writes blue, without knowing of red",
        f"plain znode: {plain.decode()}. The write of A is lost",
        f"CRDT register: {' and '.join(sorted(both.texts))}. B has seen both, and writes {' and '.join(after.texts)}",
    ]


async def concurrent_increments(a: Client, b: Client) -> list[str]:
    """Both clients add 1 at the same time."""
    await a.create("/visits", b"0")
    await b.sync()
    read_by_a, read_by_b = [int((await client.get("/visits")).data) for client in (a, b)]
    await a.set("/visits", b"%d" % (read_by_a + 1))
    await b.set("/visits", b"%d" % (read_by_b + 1))
    plain = (await b.get("/visits")).data

    await Admin(a).set_policy("/counters", "kind=crdt type=counter")
    await b.sync()
    await a.crdt.counter("/counters/visits").add(1)
    await b.crdt.counter("/counters/visits").add(1)
    while (total := await b.crdt.counter("/counters/visits").value()) < 2:
        await trio.sleep(PAUSE)
    return [
        "A and B read 0, add 1, and write the result",
        f"plain znode: {plain.decode()}. With the version that it has read, the second write would raise BadVersion",
        f"CRDT counter: {total}",
    ]


async def dirty_read(cluster: LocalCluster, clients: Mapping[int, Client]) -> list[str]:
    """B reads at each server while A's write is on its way through the chain."""
    a = clients[min(clients)]
    await Admin(a).set_policy("/flags", "kind=chain")
    await a.create("/flags/beta", b"off")
    for client in clients.values():
        while (chain := (await Admin(client).status()).chain) is None or not chain.is_serving:
            await trio.sleep(PAUSE)
    steps = [f"The value is off. A writes on, with {LINK_DELAY * 1000:.0f} ms between servers. B reads at each server"]

    async def read_until_written(member: int) -> None:
        old_answers, begin = 0, trio.current_time()
        while (await clients[member].get("/flags/beta")).data == b"off":
            await trio.sleep(PAUSE)
            old_answers, begin = old_answers + 1, trio.current_time()
        waited = trio.current_time() - begin
        why = ": the znode was dirty until all members had the write" if waited > LINK_DELAY / 2 else ""
        steps.append(f"server {member} answers off {old_answers} times, then on after {waited * 1000:.0f} ms{why}")

    # A writes on a separate connection. On a shared connection, B's reads would wait for the reply to A's write.
    async with connect(cluster.address(await cluster.leader())) as writer:
        cluster.network.delay(LINK_DELAY)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(writer.set, "/flags/beta", b"on")
            for member in clients:
                nursery.start_soon(read_until_written, member)
        cluster.network.delay(0.0)
    return steps
