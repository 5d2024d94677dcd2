"""Reads the cluster for `coord top`, and produces an immutable `ClusterView`.

view          `ClusterView` and its parts
rows          groups the znodes of all sessions and leases into locks, queues and other rows
trouble       decides which rows are in trouble
problems      lists the problems of the cluster and of its rows, the worst first
events        turns the members' reports and past holders into events
pollers       takes a `Sample` of all members, with one long-lived session for each
znode_cache   reads the names and creation times of ephemeral znodes
samples       turns consecutive samples into a view with rates
follower      follows the history, for events about holders and the start times of their holds
summaries     reads the state of queues, partitions, periodic jobs and quotas
page_readers  reads the data of a single page: a timeline, a directory, or the versions of a znode
snapshot      reads one complete view, for `--once` and `--json`
"""
