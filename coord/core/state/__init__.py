"""The replicated state machine: applies the commands in the log, with the same result on every member.

The *replicated* state is changed only by `Machine.apply`, in the order of the log. It consists of the znodes (`tree`,
`znode`), sessions and leases with their znodes (`leases`), the lease clock, the cluster's id and secret, the members
(`members`), the active feature level (`feature_levels`), the record of merged CRDT deltas (`merging`), the read leases
(`chain`), and for each member the number of its last applied command (`origins`). `Machine.digest` covers all of it.

The *local* state differs between servers and is never in the log. It consists of the watch tables (`watches`) and of
caches: encoded replies (`Znode.body`), decoded and shared ACLs (`acl`), the lower bound of all deadlines (`leases`).

    commands           encoding of the log: commands, blocks and entry batches as bytes; see also `command_bodies`
    machine            apply: entry batches → blocks → commands → outcomes
    znode_operations   create, delete, set_data, set_acl, check: permissions, and the order of checks
    multi              several operations as one, all or nothing
    snapshots          the whole state in pieces, from a frozen view, and back
    acl                permissions for znodes
    admission          validates the commands that another member forwards to the leader
    system             rules for /zookeeper and the znodes below it
    configuration      the data of /zookeeper/config
    policies           the index of the policies of subtrees
    contenders         the queues of the locks, and the clients that wait for their turn
    quotas             limits for the znodes and bytes in a subtree
    sizes              the number of znodes and bytes below each znode
    alerts             warnings for the operator about limits
    history/           the past changes of znodes
    replicated_state   the replicated state as one value, which `Machine.adopt` takes over
    restore            turns a saved state into the initial state of a new cluster

This package uses no clock and no random numbers: the leader writes the time into each entry batch. Client errors do not
raise exceptions, which would cost as much as the command itself. The outcome of a command is a value, and an error is a
`Code` (`outcomes`).
"""
