"""Workload that sends the requests of `client.reads("leader")` to one server, whatever that server's role is.

The workload does not wait for answers, so that some reads reach a deposed leader, or a new leader that does not know
the commit index yet.
"""

import trio

from coord.testing.sim.violation import Violation
from coord_protocol.extensions.consistency import ConsistencyCheck, FreshnessRequest
from coord_protocol.requests import OpCode
from tests.sim.workloads.session import CheckedSession, SimulatedRequest
from tests.sim.workloads.world import WorkloadWorld, read

PATH = "/r/0"
"""A key of the workload `register`. It need not exist."""

MAX_PAUSE = 0.16
"""Seconds between two reads; less than an election takes."""


async def leader_reads(client: CheckedSession, world: WorkloadWorld) -> None:
    while not world.is_stopping:
        await trio.sleep(client.host.rng.uniform(0.0, MAX_PAUSE))
        await client.connected()
        _read_at_leader(client, world)
    await _read_at_leader(client, world)


def _read_at_leader(client: CheckedSession, world: WorkloadWorld) -> SimulatedRequest:
    """Send a check and a read. `SessionChecker` verifies that the read shows no older state than the check."""
    known = world.frontier()

    def on_checked(call: SimulatedRequest) -> None:
        if not call.is_ok:
            return
        world.cluster.trace.mark("read at the leader")
        if call.zxid < known:
            raise Violation(
                "a read at the leader is linearizable",
                f"{client.who} asked when {known} was applied somewhere, and was answered at {call.zxid}",
            )

    client.send(OpCode.FRESHNESS, FreshnessRequest(ConsistencyCheck.LEADER, -1), on_checked)
    return read(client, world, PATH)
