"""The objects that the frontend shares with the replica during a turn.

clock           the time of the current turn
budget          the time budget of a turn
command_queue   the commands of this member's clients, on their way to the log
read_index      the requests that wait for a quorum round, such as linearizable reads
"""
