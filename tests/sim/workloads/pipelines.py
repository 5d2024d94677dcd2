"""Workload with pipelines of mixed requests: writes, reads, watches and requests that wait for a quorum round.

It watches the CRDT counter and the chain's registers of other workloads, if the run has them. The counter's events
are fired outside of the log, and the chain's events wait behind gates.

`SessionChecker` checks the order of all replies and events.
"""

from collections.abc import Callable

import trio

from coord_protocol.extensions.consistency import ConsistencyCheck, FreshnessRequest
from coord_protocol.requests import AddWatchMode, GetDataRequest, GetDataResponse, OpCode
from tests.sim.programs.tally import PATH as COUNTER
from tests.sim.workloads.basic import set_data, watch_for_ever
from tests.sim.workloads.session import CheckedSession, SimulatedRequest
from tests.sim.workloads.world import CHAIN_ROOT, WorkloadWorld, ensure, exists, read, sync

PATH = "/d"


async def pipelines(client: CheckedSession, world: WorkloadWorld) -> None:
    rng = world.rng
    requests: list[Callable[[], SimulatedRequest]] = [
        lambda: set_data(client, PATH, rng.randbytes(4)),
        lambda: set_data(client, PATH, rng.randbytes(4)),
        lambda: read(client, world, PATH, watch=True),
        lambda: watch_for_ever(client, PATH, AddWatchMode.PERSISTENT),
        lambda: sync(client, world),
        lambda: client.send(OpCode.FRESHNESS, FreshnessRequest(rng.choice(list(ConsistencyCheck)), -1)),
        lambda: _watch_counter(client),
        lambda: exists(client, f"{CHAIN_ROOT}/0", watch=True),
    ]
    await ensure(client, world, PATH)
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        await client.connected()
        for call in [send() for send in rng.choices(requests, k=rng.randint(1, 5))]:
            await call


def _watch_counter(client: CheckedSession) -> SimulatedRequest:
    def on_answer(call: SimulatedRequest) -> None:
        if call.is_ok:
            client.checker.on_counter(COUNTER, int(GetDataResponse.decode(call.answer).data or 0))

    return client.send(OpCode.GET_DATA, GetDataRequest(COUNTER, True), on_answer, COUNTER)
