"""Handlers of the requests that need Raft or the disk.

status      the status of a server
freshness   checks before a read that this server's state is recent enough
members     changes the members, and transfers the leadership
reconfig    parses ZooKeeper's format for changes of the members
backups     writes a snapshot, and reads the bytes of its file
proofs      proves that the log was only appended to
"""
