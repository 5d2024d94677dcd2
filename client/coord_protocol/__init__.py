"""Wire protocol of ZooKeeper and coord's extensions, shared by server and client. No dependencies.

This package is internal. Applications import its errors and records from `coord_client`.

errors      error codes and exceptions, which say whether the request may have been applied
paths       rules for the paths of znodes
address     addresses of servers in the form HOST:PORT
dns         look-ups of host names
renewable   certificates and passwords that are read again; only this module and `dns` do I/O
jute        encoding; codecs are compiled from the declarations of records
records     Stat, ACL, watch events
requests    all opcodes and their records
multi       encoding of transactions
extensions  opcodes from 1000 on: status, leases, named sessions, requests of operators
frames      lengths, headers, special xids
policies    policies of subtrees: read consistency, chain and CRDT
digest_md5  the SASL mechanism DIGEST-MD5
"""
