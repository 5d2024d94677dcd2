"""Workload that sends the requests of `client.reads("any", max_age=…)` to one server, and checks the reported age.

The workload does not wait for answers, so that some reads reach a server that has just been paused or partitioned.
"""

from bisect import bisect_right
from operator import attrgetter
from typing import NamedTuple

import trio

from coord.testing.sim.violation import Violation
from coord_protocol.extensions.consistency import ConsistencyCheck, Freshness, FreshnessRequest
from coord_protocol.requests import OpCode
from tests.sim.workloads.leader_reads import MAX_PAUSE, PATH
from tests.sim.workloads.session import CheckedSession, SimulatedRequest
from tests.sim.workloads.world import WorkloadWorld, read

AGE_IS_A_BOUND = "the reported age is an upper bound"

MAX_AGES_MS = (-1, -1, 0, 100, 1000)


class _Sample(NamedTuple):
    at: float
    """True time of the sample."""
    zxid: int
    """Highest zxid that any client can have seen by then."""


async def recent_reads(client: CheckedSession, world: WorkloadWorld) -> None:
    samples: list[_Sample] = []
    while not world.is_stopping:
        await trio.sleep(client.host.rng.uniform(0.0, MAX_PAUSE))
        await client.connected()
        _read_recent(client, world, samples)
    await _read_recent(client, world, samples)


def _read_recent(client: CheckedSession, world: WorkloadWorld, samples: list[_Sample]) -> SimulatedRequest:
    """Send a check and a read. `SessionChecker` verifies that the read shows no older state than the check."""
    simulated = world.cluster.simulated
    sent_at = simulated.environment.timeline.now
    samples.append(_Sample(sent_at, world.frontier()))
    max_age_ms = client.host.rng.choice(MAX_AGES_MS)

    def on_checked(call: SimulatedRequest) -> None:
        if not call.is_ok:
            return
        age_ms = Freshness.decode(call.answer).age_ms
        if max_age_ms >= 0 and not 0 <= age_ms <= max_age_ms:
            raise Violation("a read meets its max_age", f"{client.who} allows {max_age_ms} ms, and gets {age_ms} ms")
        if age_ms < 0:
            return

        world.cluster.trace.mark("recent read")
        max_true_age = age_ms / 1000 / min(simulated.profile.rates)
        older_count = bisect_right(samples, sent_at - max_true_age, key=attrgetter("at"))
        if older_count and call.zxid < (sample := samples[older_count - 1]).zxid:
            raise Violation(
                AGE_IS_A_BOUND,
                f"{client.who} was answered at {call.zxid} with an age of {age_ms} ms, but {sample.zxid} was applied"
                f" {sent_at - sample.at:.3f} s before the request",
            )

    client.send(OpCode.FRESHNESS, FreshnessRequest(ConsistencyCheck.ANY, max_age_ms), on_checked)
    return read(client, world, PATH)
