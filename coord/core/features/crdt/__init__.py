"""CRDT subtrees (`coord.core.state.subtrees.crdt`) on one member.

backend      checks the writes of clients, and answers them when this member's disk has them
deltas       the deltas that the log does not contain yet, in memory and on the disk
view         the tree with these deltas, as clients see it
exchange     proposes deltas, sends them to other members, and hands them over
departures   makes the removal of a member wait for its hand-over
"""
