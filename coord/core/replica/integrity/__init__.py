"""Subsystems that protect the data: comparisons of the members' states and logs, and the reaction to full disks."""
