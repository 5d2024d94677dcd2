"""Deterministic simulation of a whole cluster in one process, under virtual time: `coord.simulated()`.

The simulator runs the production code of servers and clients. It replaces only the clocks, the network and the disks.
Each module imports only those below it:

    simulated     the public interface, `coord.simulated()`; see `coord/docs/guides/testing.md`
    cluster       the servers, the clients' machines and the network of one simulation
    hosts         machines that run the client library on the simulated network
    servers       machines that run the server's driver on a virtual hub and a virtual disk
    observer      the interface through which a test can watch the servers
    environment   the objects that all machines of a simulation share
    profile       the parameters of a cluster: size, timeouts, speed of the hardware
    network       links between members, and connections of clients
    timing        the timeline, the machines' clocks, and the order of trio's tasks
    trace         a digest of all events, for comparing runs
    violation     the error for a broken rule

All randomness comes from generators that are derived from one seed, and all events are on one heap. A seed therefore
reproduces a run bit for bit.

coord's own tests add workloads, random faults and checks of invariants to this package. They are in the repository, in
`tests/sim`.
"""

from coord.bundled_client import check_client

check_client()
