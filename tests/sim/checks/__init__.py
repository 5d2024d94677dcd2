"""Invariants that are checked while a simulated cluster runs. `invariants` connects them to the cluster."""
