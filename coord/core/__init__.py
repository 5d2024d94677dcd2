"""A whole server without I/O. This package reads no clock, opens no file or socket, and draws no random number.

`coord.server` runs the core on a real machine, and `coord.testing.sim` runs the same code in virtual time. Begin with
`assembly.build_server`. Each module imports only modules below it:

    assembly       builds a server from the other parts
    features/      the parts that the assembly plugs in: kinds of subtrees, the history's files, and the audit log
    replica/       the turn of a member, which connects Raft, the state machine and the frontend
    frontend/      ZooKeeper's protocol: connections, sessions, requests and replies
    config         the settings of the core
    state/         the state machine: znodes, sessions, leases, ACLs, quotas and watches
    raft/          consensus
    durations      percentiles of measured times
    status         the JSON document about a server and its cluster, which `coord.admin` reads
    proofs         Merkle proofs about the log, which `coord.admin` verifies
    limits         the annotation of the constants that the simulator lowers
"""
