"""The content of the log.

commands         commands, blocks and entry batches, with their encoders and decoders
command_bodies   one type for each kind of command, with the valid values of its fields
origins          the number of each member's last applied command, by which duplicates are dropped
feature_levels   the commands and formats that all members of a cluster support
"""
