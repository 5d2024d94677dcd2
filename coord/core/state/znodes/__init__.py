"""The tree of znodes, and the operations on it. Begin with `znode_operations`.

znode              one immutable znode
tree               all znodes, and the effect of a create or delete on the parent
indexes            the values that are derived from the znodes; it holds `sizes`, `quotas` and the other indexes
znode_operations   create, delete, set_data, set_acl and check: the permissions, and the order of the checks
transaction        several changes with one zxid, of which all take effect or none
multi              the operations of a multi
counters           the additions to the number in a znode's data
protection         the put that first checks the ACL of its znode
acl                the permissions of znodes
applications       the certificates that are admitted, and the boundaries of the applications' subtrees
system             the rules for /zookeeper and the znodes below it
sizes              the number of znodes and bytes below each znode
quotas             the limits for the znodes and bytes in a subtree
sorted_children    the sorted children of the znodes whose ranges clients read; not replicated
watches            the watches of this member's clients; not replicated
"""
