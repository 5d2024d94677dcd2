"""Data that each member accepts alone and that all members merge: conflict-free replicated data types (CRDTs).

    entries   the four types: what a client may write, and how the writes of several members are merged
    delta     the writes that one process has accepted and the log does not contain yet

A write goes through these steps:

1. The member that received the write adds it to its *delta*, stores the delta on its disk, and answers the client.
   This needs no other member.
2. As soon as there is a leader, the member proposes its delta as one command, and begins the next delta. All members
   merge the delta into the tree at the same position of the log (`coord.core.state.subtrees.merging`). Each delta has a
   number, so it is merged once, no matter which member proposes it.
3. Until then, each member shows its clients the tree with the deltas that it knows (`coord.core.features.crdt`).
   Members without a leader exchange their deltas.

A delta holds the *totals* of one process since its previous delta. Its size depends on the number of znodes that were
written, not on the number of writes. Only one process ever changes a delta. A process never continues the delta of an
earlier process, because its disk may be an old copy. A newer entry for a znode therefore contains the writes of each
older entry of the same delta, and two copies of a delta are united by taking the newer entry for each znode.

References: Shapiro et al., "A comprehensive study of convergent and commutative replicated data types" (INRIA RR-7506);
Almeida et al., "Delta state replicated data types" (arXiv:1603.01529).
"""
