"""Snapshots of the state machine.

writer       writes snapshots of this member's state, and sends them to members that are behind
compaction   shortens the log in memory after a snapshot
installer    receives another member's snapshot and loads it
"""
