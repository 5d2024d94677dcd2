"""Workloads that test the servers with single requests (`tests.sim.workloads.session`).

    queue      pipelined sequential creates with unique payloads; checks exactly-once and order
    pair       two znodes that are only changed together, by multi, and some multis must fail; checks atomicity
    watch      one-shot, child and persistent watches on znodes that other clients change
    probe      only sync requests; finds leaders that answer reads too early
    ephemeral  ephemeral znodes of sessions that are closed or expire; znodes with a TTL, under a quota
    newcomer   one write of a new client, while lasting faults leave a quorum
    audit      runs last, and reads the final data

`registers` contains one more workload. Workloads report their requests and answers to the checkers, and check only
what the checkers cannot know.
"""

import trio

from coord_protocol.errors import Code
from coord_protocol.multi import decode_multi_response, encode_multi_request, find_failure
from coord_protocol.records import OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    AddWatchMode,
    AddWatchRequest,
    CheckVersionRequest,
    CreateMode,
    CreateResponse,
    CreateTTLRequest,
    DeleteRequest,
    GetChildren2Response,
    GetDataResponse,
    OpCode,
    SetDataRequest,
    SetDataResponse,
)
from tests.sim.workloads.session import CheckedSession, SimulatedRequest
from tests.sim.workloads.world import WorkloadWorld, children, create, ensure, exists, read, sync

AUDIT_READS = 50
"""Number of reads that the auditor sends at once. More reads would delay its pings too much, because a simulated server
may serve only one request in a turn (`coord.testing.sim.timing.clock.RandomStopwatch`)."""

# -- queue


async def queue(client: CheckedSession, world: WorkloadWorld) -> None:
    await ensure(client, world, "/q")
    count = 0
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        await client.connected()
        if world.rng.random() < 0.2:
            await sync(client, world)
        batch: list[tuple[str, SimulatedRequest]] = []
        for _ in range(world.rng.choice((1, 1, 3, 10))):
            count += 1
            payload = f"{client.number}.{count}"
            call = client.send(OpCode.CREATE, create("/q/e-", payload.encode(), CreateMode.PERSISTENT_SEQUENTIAL))
            if call.was_sent:
                # Numbered writes continue on the next connection, so the whole session counts as one connection.
                connection = 0 if client.numbers_writes else client.session.connections
                world.ledger.sent(client.session_id, connection, payload)
                batch.append((payload, call))
        for payload, call in batch:
            await call
            if call.is_ok:
                world.ledger.acknowledged(payload, CreateResponse.decode(call.answer).path)
            elif call.error is not None:
                world.ledger.refused(payload, call.error)


# -- pair


async def pair(client: CheckedSession, world: WorkloadWorld) -> None:
    for path in ("/p", "/p/a", "/p/b"):
        await ensure(client, world, path)
    count = 0
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        await client.connected()
        count += 1
        if world.rng.random() < 0.5:
            await _read_pair(client, world)
            continue
        fails = world.rng.random() < 0.3
        data = f"{client.number}.{count}{' must not be seen' if fails else ''}".encode()
        operations = [
            (OpCode.SET_DATA, SetDataRequest("/p/a", data, -1)),
            (OpCode.SET_DATA, SetDataRequest("/p/b", data, -1)),
            (OpCode.CHECK, CheckVersionRequest("/p", 1 if fails else 0)),
        ]
        call = client.send(OpCode.MULTI, encode_multi_request(operations))
        await call
        if call.is_ok:
            culprit = find_failure(decode_multi_response(call.answer, 0))
            world.ledger.judge_multi(client.who, culprit, (2, Code.BAD_VERSION.value) if fails else None)


async def _read_pair(client: CheckedSession, world: WorkloadWorld) -> None:
    """Read both znodes. The second read must show the same state or a later one."""
    calls = [read(client, world, path) for path in ("/p/a", "/p/b")]
    await sync(client, world)
    for call in calls:
        await call
    if all(call.is_ok for call in calls):
        first, second = (GetDataResponse.decode(call.answer) for call in calls)
        world.ledger.judge_pair(client.who, first, second)


# -- watch


async def watch(client: CheckedSession, world: WorkloadWorld) -> None:
    await ensure(client, world, "/w")
    paths = [f"/w/{number}" for number in range(world.keys)]
    for path in paths:
        await ensure(client, world, path)
    count = 0
    while not world.is_stopping:
        with trio.move_on_after(world.think_time()):
            await client.notified.park()
        await client.connected()
        count += 1
        path = world.rng.choice(paths)
        sample = world.rng.random()
        if sample < 0.3:
            await set_data(client, path, f"{client.number}.{count}".encode())
        elif sample < 0.35:
            await sync(client, world)
        elif sample < 0.4:
            await _join_and_leave(client, f"/w/child-{client.number}")
        elif sample < 0.5:
            await children(client, "/w", watch=True)
        elif sample < 0.6:
            await exists(client, f"/w/child-{world.rng.randrange(8)}", watch=True)
        elif sample < 0.7:
            await watch_for_ever(client, path, AddWatchMode.PERSISTENT)
        elif sample < 0.73:
            await watch_for_ever(client, "/w", AddWatchMode.PERSISTENT_RECURSIVE)
        else:
            await read(client, world, path, watch=world.rng.random() < 0.7)
    for path in paths:
        await client.connected()
        await read(client, world, path)


def set_data(client: CheckedSession, path: str, data: bytes) -> SimulatedRequest:
    def on_answer(call: SimulatedRequest) -> None:
        if call.is_ok:
            client.checker.on_write(path, SetDataResponse.decode(call.answer).stat, is_recalled=call.is_recalled)

    return client.send(OpCode.SET_DATA, SetDataRequest(path, data, -1), on_answer)


def watch_for_ever(client: CheckedSession, path: str, mode: AddWatchMode) -> SimulatedRequest:
    def on_answer(call: SimulatedRequest) -> None:
        if not call.is_ok:
            return
        if mode is AddWatchMode.PERSISTENT:
            client.checker.on_persistent_watch(path)
        else:
            client.checker.on_recursive_watch(path)

    return client.send(OpCode.ADD_WATCH, AddWatchRequest(path, mode), on_answer)


async def _join_and_leave(client: CheckedSession, path: str) -> None:
    call = client.send(OpCode.CREATE, create(path, b"", CreateMode.EPHEMERAL))
    await call
    if call.error == Code.NODE_EXISTS:
        await client.send(OpCode.DELETE, DeleteRequest(path, -1))


# -- probe


async def probe(client: CheckedSession, world: WorkloadWorld) -> None:
    """Send syncs without waiting for answers, so that some reach a leader that does not know the commit index yet."""
    while not world.is_stopping:
        await trio.sleep(world.rng.uniform(0.0, 0.08))
        await client.connected()
        sync(client, world)
    await sync(client, world)


# -- ephemeral


async def ephemeral(client: CheckedSession, world: WorkloadWorld) -> None:
    for path in (
        "/e",
        "/zookeeper/quota/e",
        "/zookeeper/quota/e/zookeeper_limits",
        "/zookeeper/quota/e/zookeeper_stats",
    ):
        await ensure(client, world, path)
    count = 0
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        await client.connected()
        count += 1
        sample = world.rng.random()
        path = f"/e/{client.number}.{count}"
        if sample < 0.3:
            mode, ttl_ms = CreateMode.PERSISTENT_WITH_TTL, round(1000 * client.session.timeout)
            await client.send(OpCode.CREATE_TTL, CreateTTLRequest(path, b"", OPEN_ACL_UNSAFE, mode, ttl_ms))
        elif sample < 0.8:
            await client.send(OpCode.CREATE, create(path, b"", CreateMode.EPHEMERAL))
        elif sample < 0.9:
            # Requests after a close are never executed, requests before it are.
            closing = client.send(OpCode.CLOSE_SESSION, b"")
            await closing
        else:
            await trio.sleep(world.rng.uniform(0.0, 1.5 * client.session.timeout))


# -- audit


async def newcomer(client: CheckedSession, world: WorkloadWorld) -> None:
    """Open a session, and end after one acknowledged write."""
    await ensure(client, world, "/newcomer")


async def audit(client: CheckedSession, world: WorkloadWorld) -> None:
    """Read and check all shared data, after all other clients have finished."""
    await client.connected()
    found: dict[str, str] | None = None
    while found is None:
        await client.connected()
        await sync(client, world)
        found = await _read_queue(client, world)
    world.ledger.judge_queue(found)
    calls = [read(client, world, path) for path in ("/p/a", "/p/b")]
    for call in calls:
        await call
    if all(call.is_ok for call in calls):
        first, second = (GetDataResponse.decode(call.answer) for call in calls)
        world.ledger.judge_final_pair(first, second)


async def _read_queue(client: CheckedSession, world: WorkloadWorld) -> dict[str, str] | None:
    """Return the payloads in the queue, by path, or None if the connection broke."""
    listing = children(client, "/q")
    await listing
    if listing.error == Code.NO_NODE:
        return {}
    if not listing.is_ok:
        return None
    paths = [f"/q/{name}" for name in GetChildren2Response.decode(listing.answer).children]
    found: dict[str, str] = {}
    for start in range(0, len(paths), AUDIT_READS):
        calls = {path: read(client, world, path) for path in paths[start : start + AUDIT_READS]}
        for call in calls.values():
            await call
        if not all(call.is_ok for call in calls.values()):
            return None
        found |= {path: (GetDataResponse.decode(call.answer).data or b"").decode() for path, call in calls.items()}
    return found
