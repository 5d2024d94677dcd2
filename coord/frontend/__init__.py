"""The server side of the ZooKeeper protocol, without sockets.

connections          all connections: handshakes, sessions, heartbeats, replies that are sent at the end of a turn
connection           the state of one connection, and of each request that has no reply yet
intake               splits bytes from clients into frames and serves them within the time budget of a turn
requests             dispatches each request
replica_requests     requests that need Raft, the disk, or CRDT subtrees
replies              keeps the replies in request order
gates                holds back output that shows a change of a chain subtree, until the change is stable
audit                pairs each change with its reply, for the audit log
writes               requests that become a command of the log
reads, listings      requests that are answered from the local tree
lease_requests       coord's leases
authentication       `auth` and SASL; their formats are in digest_md5 and passwords
operators            requests that only operators may send: member_requests, reconfig, backup_requests
read_only            clients of a server without a quorum
reply_encoding       frames of replies and watch events
"""
