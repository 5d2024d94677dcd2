"""Logins at real servers: SASL from Java, kazoo, the SDK and the command line, at coord and at ZooKeeper."""
