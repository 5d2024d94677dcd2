"""Keeps the history of changes on the disk (`coord.core.state.history`).

archive    moves segments of the history into files, and removes old files
backfill   copies the older history from other members
"""
