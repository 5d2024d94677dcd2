"""Handlers of the requests that need Raft or the disk, and that only the main process of a server can serve."""
