"""Unmodified applications that use ZooKeeper, run on coord while servers are killed.

Their configurations are in coord/docs/guides/from-zookeeper.md.
"""
