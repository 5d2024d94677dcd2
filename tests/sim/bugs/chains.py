"""Seeded bugs in the chain."""
