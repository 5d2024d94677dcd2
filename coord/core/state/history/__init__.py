"""The history of changes, from which watches resume and clients read the past. Not replicated.

Each member records the changes that its state machine applies. All members apply the same log, so they record the same
changes in the same order, and a client can continue at any of them. Only the beginning differs.

A member's history is one range without holes, from its start to the present:

    start                                                   present
      | file | file | file | file | file |
                              | segment | segment | segment | open segment |

    changes          a recorded change, its position, and a segment of consecutive changes
    recorder         describes the changes of the state machine
    change_history   the range that this member has: segments in memory, and the list of files
    files            the format of a file
    large_parts      the long values and ACLs, which are dropped before any change is removed
    path_filter      the subtrees that a file may have changes of
    last_acls        the ACLs with which znodes were deleted

`coord.core.features.archive.archive` moves segments into files, and `coord.core.frontend.handlers.changes` serves the
clients.
"""
