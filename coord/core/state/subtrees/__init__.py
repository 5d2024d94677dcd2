"""The replicated state of subtrees with a policy. `coord.core.features` serves their requests.

policies   the index of the policies
chain      the read leases of the members of the chain
merging    merges the deltas of CRDT subtrees into the tree
crdt/      the data types of CRDT subtrees, and their deltas
"""
