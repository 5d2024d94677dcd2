"""Chain replication with reads at every member (CRAQ), for subtrees with the policy `kind=chain`.

    messages.py       what members send each other
    member.py         one process in the chain
    arrangement.py    the leader's decisions: which processes form the chain, and in which order

The members form a line. Writes enter at the *head* and travel to the *tail*; each member stores a write on its disk
before it sends it on. A write is committed when the tail has it, so every member has all committed writes. The news of
the commit travels back. A member answers reads from memory: if it knows of no uncommitted write to the znode, its data
is current; else it asks the tail up to where writes are committed.

Order and version of the chain are in the Raft log, as (member, incarnation). All messages carry the version, and those
of other versions are ignored. A member serves while it has a *lease*: the leader has answered it within half of the
lease's duration. The leader removes a silent member from the chain only after the whole duration, so no removed member
answers reads when the chain goes on without it. A new leader first waits for that duration, too, and a leader
grants leases only while a majority has confirmed it recently.

    state      event                                   next state, and what happens
    OUT        a version with this process as head     SERVING: its data is complete
    OUT        a version with it elsewhere             SYNCING: it asks its predecessor for what it lacks
    SYNCING    the predecessor has sent everything     SERVING. When its disk has recorded that, it answers its
                                                       successor; a tail commits all that it has
    SYNCING    a newer version                         as from OUT. Uncommitted writes are kept
    SERVING    a newer version                         as from OUT. So each version begins at the head, and its members
                                                       follow one after another
    any        a version that puts this process        SYNCING: a copy replaces its data, because the other one may lack
               behind a former successor               its uncommitted writes
    any        a version without this process          OUT: requests of its clients wait until it has joined again
    any        the process starts                      OUT: it joins behind the tail, as a new process. If all processes
                                                       of the chain have ended, one member begins the next version
                                                       with what its disk has
    any        data was lost                           the same, but this process can only join

Invariants (van Renesse and Schneider, "Chain replication", OSDI 2004):

    update propagation    a member has all writes that its successors have, in the same order
    in-process requests   it keeps each write until its successors have committed it

References: Terrace and Freedman, "Object storage on CRAQ" (USENIX ATC 2009).
"""
