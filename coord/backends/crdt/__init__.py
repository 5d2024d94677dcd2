"""CRDT subtrees (`coord.crdt`) on one member.

backend.py    checks the writes of clients, and answers them when this member's disk has them
deltas.py     the deltas that the log does not contain yet, in memory and on the disk
view.py       the tree with these deltas, as clients see it
exchange.py   proposals of deltas, their transfer to other members, and the hand-over
"""
