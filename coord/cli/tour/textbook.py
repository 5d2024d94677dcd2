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
        clients = {}
        for member in cluster.members:
            clients[member] = await stack.enter_async_context(connect(cluster.address(member)))

        leader = await cluster.leader()
        followers = [member for member in cluster.members if member != leader]
        follower = followers[0]
        a = clients[leader]
        b = clients[follower]

        examples = {
            "Sequential, but not linearizable": partial(play_stale_read, cluster, a, b, follower),
            "A lost update": partial(play_lost_update, a, b),
            "Concurrent increments": partial(play_concurrent_increments, a, b),
            "A dirty read waits for the chain": partial(play_dirty_read, cluster, clients),
        }
        for title, play in examples.items():
            with trio.fail_after(EXAMPLE_TIMEOUT):
                steps = await play()
            yield title, steps


async def play_stale_read(cluster: LocalCluster, a: Client, b: Client, server_of_b: int) -> list[str]:
    """B reads an old value after A's write was acknowledged."""
    await a.create("/limit", b"1")
    await b.sync()

    cluster.network.isolate(server_of_b)
    await a.set("/limit", b"2")
    stale = await b.get("/limit")

    cluster.network.heal()
    current = await b.reads("linearizable").get("/limit")
    return [
        "A writes 2 while B's server is partitioned. The write is acknowledged",
        f"B reads {stale.data.decode()}: its reads show all writes in order, but later",
        f"B reads {current.value.data.decode()} with a linearizable read, which waits for a quorum",
    ]


async def play_lost_update(a: Client, b: Client) -> list[str]:
    """Both clients replace the same text."""
    await a.create("/colour", b"green")
    await b.sync()
    read_by_a = (await a.get("/colour")).data.decode()
    read_by_b = (await b.get("/colour")).data.decode()
    await a.set("/colour", b"red")
    await b.set("/colour", b"blue")
    plain = (await b.get("/colour")).data

    await Admin(a).set_policy("/colours", "kind=crdt type=register")
    register_at_a = a.crdt.register("/colours/sky")
    register_at_b = b.crdt.register("/colours/sky")
    green = await register_at_a.write("green")
    await b.sync()
    await register_at_a.write("red", green.seen)
    await register_at_b.write("blue", green.seen)

    conflict = await register_at_b.read()
    while len(conflict.texts) < 2:
        await trio.sleep(PAUSE)
        conflict = await register_at_b.read()
    resolved = await register_at_b.write("purple", conflict.seen)

    conflicting_texts = " and ".join(sorted(conflict.texts))
    resolved_texts = " and ".join(resolved.texts)
    return [
        f"A reads {read_by_a}, and B reads {read_by_b}. A writes red, then B writes blue, without knowing of red",
        f"plain znode: {plain.decode()}. The write of A is lost",
        f"CRDT register: {conflicting_texts}. B has seen both, and writes {resolved_texts}",
    ]


async def play_concurrent_increments(a: Client, b: Client) -> list[str]:
    """Both clients add 1 at the same time."""
    await a.create("/visits", b"0")
    await b.sync()
    read_by_a = int((await a.get("/visits")).data)
    read_by_b = int((await b.get("/visits")).data)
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
        f"A reads {read_by_a}, and B reads {read_by_b}. Both add 1, and write the result",
        f"plain znode: {plain.decode()}. To notice such a conflict, pass the version that was read to `set`",
        f"CRDT counter: {total}",
    ]


async def play_dirty_read(cluster: LocalCluster, clients: Mapping[int, Client]) -> list[str]:
    """B reads at each server while A's write is on its way through the chain."""
    a = clients[min(clients)]
    await Admin(a).set_policy("/flags", "kind=chain")
    await a.create("/flags/beta", b"off")
    for client in clients.values():
        await _wait_until_chain_serves(client)
    steps = [f"The value is off. A writes on, with {LINK_DELAY * 1000:.0f} ms between servers. B reads at each server"]

    async def read_until_written(member: int) -> None:
        old_answers = 0
        asked_at = trio.current_time()
        while (await clients[member].get("/flags/beta")).data == b"off":
            await trio.sleep(PAUSE)
            old_answers += 1
            asked_at = trio.current_time()

        waited = trio.current_time() - asked_at
        step = f"server {member} answers off {old_answers} times, then on after {waited * 1000:.0f} ms"
        if waited > LINK_DELAY / 2:
            step += ": the znode was dirty until all members had the write"
        steps.append(step)

    # A writes on a separate connection. On a shared connection, B's reads would wait for the reply to A's write.
    leader = await cluster.leader()
    async with connect(cluster.address(leader)) as writer:
        cluster.network.delay(LINK_DELAY)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(writer.set, "/flags/beta", b"on")
            for member in clients:
                nursery.start_soon(read_until_written, member)
        cluster.network.delay(0.0)
    return steps


async def _wait_until_chain_serves(client: Client) -> None:
    while True:
        status = await Admin(client).status()
        if status.chain is not None and status.chain.is_serving:
            return
        await trio.sleep(PAUSE)
