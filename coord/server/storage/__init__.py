"""Durable storage of a member. Begin with `store`.

store            opens, checks and recovers a data directory, and then writes to it
disk             runs the writes for the main loop, and reports when they are durable
wal              the write-ahead log: its format on disk, and how it is written
records          the encoding of the log's records
recovery         reads the log, and decides where it ends
log_end          records outside the log how far the log has come
hash_chain       the hashes of the log
merkle           the tree that proves that the log was only appended to
snapshot_files   the directory of the snapshots
snapshot_format  the format of a snapshot's file
history_files    the files of the history of changes
identity         `identity.json`
skipped          `skipped.json`, the entries that a member does not apply
reserve          space that is set aside for a full disk
quota            the free space under a disk quota
bootstrap        creates a data directory from a saved state
repair           repairs a damaged data directory
files            the interface to the file system, and the assumptions about disks
memory           a directory in memory
trial            a directory on which a start is only tried
errors           the errors that stop a server
"""
