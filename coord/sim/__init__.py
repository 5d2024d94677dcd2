"""Deterministic simulation of a whole cluster in one process, under virtual time.

The simulator runs the production code, injects faults and checks invariants after every turn.

    swarm                         draws a run from a seed: cluster, machines, network, clients, faults
    limits                        the server's size, count and batch limits, which each seed draws
    run  shrink                   executes a run: faults, healing, silence, verdict; reduces a failing run
    clock  trace                  virtual time; a digest of everything that happened
    links  streams  disk          network between members, connections of clients, disks
    process  turns  writer        the production driver on a virtual hub and a virtual disk
    readers  reader_checks        reader processes on a virtual link, and their own invariants
    server  cluster  faults       machines that run the processes, and the faults that are injected
    scheduler  threads            trio tasks and threads in virtual time, in a reproducible order
    hosts                         machines that run the client library on the simulated network
    simulated                     `coord.simulated()`: all of this for the tests of users
    session  world                the library's session with checks; state that all clients share
    workloads  registers          clients that test the servers with single requests
    backlogs                      clients with long values, long names and bursts, which reach the limits
    delegated                     clients whose requests a reader passes to its member
    chains  chain_checks          clients that set and clear chain policies; the invariants of the chain
    programs  tally               clients that use recipes, caches, threads and CRDT data
    invariants  leaseclock        invariants that are checked after every turn
    consensus                     the invariants of Raft
    quorums  merges               checks of each decision of a leader, and of each merge
    bounds  growth  answers       limits for memory, disk space, messages and turns; requests without an answer
    session_checker  ledger       guarantees for one session; exactly-once guarantees of the log
    exclusivity                   at most one client believes that it holds a lock
    history  linearizability      checks that some sequential order explains all answers
    replay                        checks that the writes, in zxid order, explain all answers

All randomness comes from one `random.Random(seed)`, and all events are on one heap. A seed therefore reproduces a run
bit for bit: `python -m tests.sim --seed N`.
"""
