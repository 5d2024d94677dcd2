"""Draws a run from a seed: the cluster, the server's limits, the clients and the faults."""
