"""Queries of the servers' history of changes: past changes, past holders, and the znodes at a past moment."""
