"""Subsystems that protect the data.

state_comparison      compares the states of the members
disk_space            the reaction to full disks
stored_incarnations   the incarnations of the members, as the log on disk records them
restart               the errors after which a server restarts itself
"""
