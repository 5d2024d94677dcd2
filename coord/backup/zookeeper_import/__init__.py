"""Import of the data directory of ZooKeeper 3.4 to 3.9 as the initial state of a new cluster.

    ensemble     selects the server that has all acknowledged writes
    running      detects a server that still runs
    files        selects the snapshot and the logs to read, and follows a running server
    jute         decodes fields, and reports the offset of damage
    snapshot     reads a snapshot: sessions, ACLs, znodes, checksums
    log          reads a log: its transactions, an unfinished end, damage
    transaction  decodes and applies one transaction
    old_tree     ZooKeeper's tree, and the effect of transactions on it
    conversion   converts ZooKeeper's tree to coord's state, for `coord.backup.bootstrap`

ZooKeeper's files are neither changed nor locked, so the import can prepare while ZooKeeper runs.
"""
