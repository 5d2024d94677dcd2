"""The kinds of subtrees that a policy can choose (`coord.core.state.policies`). Each is a
`coord.core.frontend.backend.Backend`.

linearizable   `reads=linearizable`: each read waits for a quorum round
chain          `kind=chain`: every member answers linearizable reads from memory
crdt           `kind=crdt`: every member accepts writes alone, and the log merges them later
"""
