"""Simulated servers: the machine, its disk, and the process that runs the production code on them."""
