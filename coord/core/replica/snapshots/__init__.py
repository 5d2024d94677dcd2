"""Snapshots of the state machine.

writer       writes snapshots of this member's state, and sends them to members that are behind
installer    receives another member's snapshot and loads it
pacing       limits how much of a snapshot or of the history a member requests at once
"""
