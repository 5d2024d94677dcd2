"""The kinds of subtrees that a policy can choose (`coord.tree.policies`). Each is a `coord.frontend.backend.Backend`.

linearizable   `reads=linearizable`: each read waits for a quorum round
chain          `kind=chain`: every member answers linearizable reads from memory
crdt           `kind=crdt`: every member accepts writes alone, and the log merges them later
"""
