"""Handlers of the requests that need Raft or the disk."""
