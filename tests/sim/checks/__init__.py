"""Invariants that are checked while a simulated cluster runs. `observers` connects them to the cluster."""
