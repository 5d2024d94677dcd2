"""Unmodified applications that use ZooKeeper, run on coord while servers are killed. See examples/apps."""
