"""The cluster's identity and its members.

members              the members, their addresses, and the change that an operator has requested
configuration        the data of /zookeeper/config
gaps                 the zxids that a single server has skipped on a copy of its data directory
cluster_operations   the commands that change the identity, the members and the feature level
"""
