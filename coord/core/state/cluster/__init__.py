"""The cluster's identity and its members.

members         the members, their addresses, and the change that an operator has requested
configuration   the data of /zookeeper/config
"""
