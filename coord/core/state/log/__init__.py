"""The content of the log.

commands         encodes commands, blocks and entry batches as bytes
command_bodies   the fields of the rare commands
admission        validates the commands that another member forwards to the leader
origins          the number of each member's last applied command, by which duplicates are dropped
feature_levels   the commands and formats that all members of a cluster support
"""
