"""The features that `coord.core.assembly` plugs into a member. The replica and the frontend import none of them.

These are the kinds of subtrees that a policy can choose (`coord.core.state.subtrees.policies`). Each is a
`coord.core.frontend.subtrees.backend.Backend`:

    linearizable   `reads=linearizable`: each read waits for a quorum round
    chain/         `kind=chain`: every member answers linearizable reads from memory
    crdt/          `kind=crdt`: every member accepts writes alone, and the log merges them later
    notifier       fires the watches for changes that a backend makes outside of the log

These features observe the whole member:

    archive/       keeps the history of changes on the disk
    audit/         records the requests that change something
"""
