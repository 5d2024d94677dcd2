"""Chain replication over the Raft log, for subtrees with the policy `kind=chain`.

The purpose of a chain is that every member answers linearizable reads from memory. The price is that a write waits for
all members of the chain, and not only for a majority.

The chain keeps no data. Its znodes are ordinary znodes, and ordinary entries of the log write them, so snapshots,
backups, quotas, ACLs and the audit log need no code for it. The chain decides three things:

    member    which members belong to the chain, and up to which index the log is stable
    backend   when a read may be answered, and which output waits
    relay     how the entries travel

Terms
-----
read lease   The permission of a member to answer reads alone. Each member renews its lease with a command in the log
             (`coord.core.state.subtrees.chain`). The holders of the leases are the chain.
head, tail   The head is the leader. The other holders follow in the order in which they joined; the last is the tail.
stable       An index is stable when every holder, down to the tail, has applied and stored the log up to that index.
dirty        A znode is dirty at a member that has applied a change of it, and does not know that change to be stable.

A write
-------
1. The leader appends the write to the log, and sends it to its successor. Each member passes it on.
2. Raft commits the entry as usual, and each member applies it.
3. Each member tells the others that it has applied and stored the entry.
4. The client's member now knows that the entry is stable, and sends the reply.

The log is applied in order, and plain writes must not wait for the chain. Therefore a member applies a chain write
before it is stable, and holds back only what would show it: the reply, the watch events, and the answers to dirty reads
(`coord.core.frontend.subtrees.gates`).

Why reads are linearizable
--------------------------
No client sees a change before it is stable, so a read is correct if the member has applied every stable entry.

* A member with a valid lease has applied these entries. The member uses the lease only after it has applied its own
  request, and so all earlier entries. No later entry becomes stable without this member until the log ends the lease.
  The member stops using the lease before that, provided that the rates of the clocks differ by at most
  `max_clock_drift`.
* A member without a lease first asks a majority, as for `reads=linearizable`. Every stable entry is committed.

A member that has not applied the policy answers plain reads. The command that sets the policy therefore waits for all
members, as a chain write does. Only a member that is partitioned or lagging then may still answer stale reads, until
it has caught up.

Differences from CRAQ
---------------------
In CRAQ, a znode is dirty from the moment when a member receives a write. Here, a member would have to predict the
effect of entries that it has not applied: a session that expires deletes znodes, and a multi may fail. An entry
therefore counts only when a member has applied it. That costs one more message delay for each write. In return, the
zxids in a znode tell whether it is dirty, and every operation of the tree works in a chain.

In CRAQ, a dirty read asks the tail for the last stable version. Here, the tail and the other holders report their
progress without being asked, and the answer waits for those reports. A member therefore keeps no old versions.

References: van Renesse and Schneider, "Chain replication" (OSDI 2004); Terrace and Freedman, "Object storage on CRAQ"
(USENIX ATC 2009); Fouto et al., "High throughput replication with integrated membership management" (ChainPaxos, USENIX
ATC 2022); Moraru et al., "Paxos quorum leases" (SoCC 2014).
"""
