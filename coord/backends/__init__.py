"""Kinds of subtrees that need more than the tree and the log. A policy (`coord.tree.policies`) chooses the kind.

chain   `kind=chain`: every member answers linearizable reads from memory
crdt    `kind=crdt`: every member accepts writes alone, and the log merges them later
"""
