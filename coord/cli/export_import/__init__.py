"""`coord export` and `coord import`: a subtree as a JSON file.

    commands       the two commands; begin here
    document       the format of the file
    stored_znodes  reads all znodes of a subtree
    policies       the policies of a copy
    sequences      its sequence numbers
    timers         its TTLs and delays

The steps of an import:

    reading        reads the file's bytes
    source         places the file's znodes and policies at the target's path
    changes        finds and shows the differences
    jobs           keeps periodic jobs from moving back
    live           `--live`, for a subtree that programs still use
    checks         whether the cluster can take the changes
    operations     divides the changes into transactions
    writing        writes them
    crdts          writes into CRDT subtrees, which have no transactions
    conflicts      notices the changes of other clients in the meantime
"""
