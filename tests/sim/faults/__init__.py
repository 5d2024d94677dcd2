"""Kinds of faults and membership changes, and the code that injects them into a simulated cluster."""
