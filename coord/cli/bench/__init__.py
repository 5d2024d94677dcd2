"""`coord admin bench`: a load generator for servers of the ZooKeeper protocol."""
