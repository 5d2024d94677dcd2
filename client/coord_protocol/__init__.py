"""ZooKeeper's wire protocol and coord's extensions, shared by the server and the client. It has no dependencies.

This package is internal. Applications import its errors and records from `coord_client`.

errors            error codes, and exceptions that say whether the request may have been applied
pickling          the base class that makes those exceptions picklable
exception_groups  the first error of a task group
arguments         checks and error messages for arguments of the wrong type
process_text      the decoding of a process's arguments and variables
printable         escapes untrusted text for terminals and logs
paths             rules for znode paths
address           server addresses in the form HOST:PORT
dns               host name lookups
renewable         certificates and passwords that are reloaded; only this module, `dns` and the next two do I/O
text_files        the reading of settings, profiles, passwords and certificates, up to a limit
platform          features that only some systems have
tls_errors        explanations for unusable certificates and keys
jute              the encoding; codecs are compiled from the declarations of records
records           Stat, ACL, watch events
acls              how a znode inherits an ACL, whether one ACL is within another, and the letters of permissions
requests          all opcodes, and ZooKeeper's records
multi             the encoding of transactions
extensions/       opcodes from 1000 on: status, leases, named sessions, operator requests
leases            the requests that hold a lock for a fixed time
locks             the rule that decides who holds a lock, and the requests for locks
queues            the znodes of a queue, and the requests for queues
jobs              the data of a periodic job's znodes
job_health        whether a periodic job is in trouble
timers            the TTL and the delay of a znode, and the requests with which a copy keeps them
default_flags     the white space that says which fields of a JSON value have their defaults
numbering         numbered writes, which take effect exactly once
frames            lengths, headers, special xids
policies          subtree policies: read consistency, chain and CRDT
digest_md5        the SASL mechanism DIGEST-MD5
"""
