"""The cluster's identity and its members.

members              the members, their addresses, and the change that an operator has requested
configuration        the data of /zookeeper/config
cluster_operations   the commands that change the identity, the members and the feature level
"""
