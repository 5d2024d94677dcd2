"""Find the probes that take longer beside a large state than beside a small state of the same kind.

The measure is CPU time, because a count of Python's calls would miss a scan in C, such as `list(table)`. Other
processes can only add to that time. So the shortest of several runs counts, and the two servers take turns. This also
leaves out work that is done once for many commands, such as the resizing of a dictionary.
"""

import gc
from collections.abc import Collection, Mapping
from random import Random
from statistics import median
from time import thread_time
from typing import Final, NamedTuple

from tests.fuzz.costs.probed_server import ProbedServer
from tests.fuzz.costs.probes import PROBES, Probe, random_multi
from tests.fuzz.costs.states import COMBINED, STATES

SMALL: Final = 1
LARGE: Final = 20_000
"""Number of items of each kind in the two servers."""

MAX_RATIO: Final = 2.0
"""Factor by which a probe may be slower in the large server. A scan of 20,000 items in C takes 100 µs, and most
requests take 20 µs."""

MIN_RUNS: Final = 2
MAX_RUNS: Final = 25
"""Number of runs in each server. A probe is reported only if it is still too slow after the last run."""


class Exemption(NamedTuple):
    probe: str
    states: Collection[str]
    reason: str


EXEMPTIONS: Final = (
    Exemption("snapshot", STATES, "its effect is a copy of the whole state; only operators may, and it runs in steps"),
    Exemption("leaseInfo with znodes", ["ephemerals", "contenders"], "the reply is a page of that session's znodes"),
    Exemption("getEphemerals", ["contenders"], "the reply has all znodes of the session, which owns many contenders"),
    Exemption("leaseList", ["leases"], "the reply is a page of these leases"),
    Exemption("readQuotas", ["quotas", "nested quotas"], "the reply is a page of these quotas, of at most 2,000"),
    Exemption("status", ["connections"], "it adds up two counters of each connection: 1 ms at the limit of 10,000"),
    *(
        Exemption(f"{form}{place} writes", ["nested quotas"], "it changes the usage of each quota above it, at most 16")
        for form in ("", "multi of ", "undone multi of ")
        for place in ("nested", "deep")
    ),
)
"""Work in proportion to a request's own reply or effect.

The probes themselves leave out three more such cases: they do not read the data, the ACL or the children that a state
has made large, they fire no watches of other clients, and the sessions that they end have one znode.

Two small costs do grow, and are not measured. A page in the middle of a list of paths takes 5 ms for a million paths
(`coord.core.frontend.pages`). An ACL takes one look-up for each prefix length of its networks, at most 129.
"""


def server_with(states: Collection[str], size: int) -> ProbedServer:
    server = ProbedServer()
    for name in states:
        STATES[name](server, size)
    return server


def probes_for(states: Collection[str]) -> dict[str, Probe]:
    """Return the probes whose time must not grow with any of these states."""
    exempt = {one.probe for one in EXEMPTIONS if any(name in one.states for name in states)}
    return {name: probe for name, probe in PROBES.items() if name not in exempt}


def find_growth(states: Collection[str], probes: Mapping[str, Probe], size: int = LARGE) -> dict[str, str]:
    """Return the names of the probes whose time grows with these states, and their times."""
    return _compare(server_with(states, SMALL), server_with(states, size), probes)


def check_random_costs(seed: int) -> int:
    """Measure all probes, and random multis, beside three random states. Return the number of probes."""
    random = Random(seed)
    # Only the last state may fill the limits of policies and quotas. Random multis are not exempt from nested quotas.
    states = [*random.sample([name for name in COMBINED if "polic" not in name and "quota" not in name], 2)]
    states.append(random.choice([name for name in STATES if name not in (*states, "nested quotas")]))
    small, large = server_with(states, SMALL), server_with(states, LARGE)
    probes = probes_for(states) | {
        f"random multi {number}": random_multi(random, (small, large)) for number in range(3)
    }
    growth = _compare(small, large, probes)
    assert not growth, f"beside {', '.join(states)}: {growth}"
    return len(probes)


def _compare(small: ProbedServer, large: ProbedServer, probes: Mapping[str, Probe]) -> dict[str, str]:
    growth = {}
    for name, probe in probes.items():
        short = long = float("inf")
        excesses = []
        for run in range(1, MAX_RUNS + 1):
            in_small, in_large = _seconds(probe, small), _seconds(probe, large)
            short, long = min(short, in_small), min(long, in_large)
            excesses.append(in_large - MAX_RATIO * in_small)
            if run >= MIN_RUNS and long <= MAX_RATIO * short:
                break
        else:
            # A virtual processor can be slow in all runs except one, which then decides `short` alone.
            if median(excesses) > 0:
                growth[name] = f"{short * 1000:.2f} ms, and {long * 1000:.2f} ms beside the large state"
    return growth


def _seconds(probe: Probe, server: ProbedServer) -> float:
    gc.disable()  # a collection would scan both servers
    try:
        began = thread_time()
        probe(server)
        return thread_time() - began
    finally:
        gc.enable()
