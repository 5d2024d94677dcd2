"""Processes and sockets of readers. `coord.readers` explains what a reader does.

supervisor   forks the readers, and replaces those that end
process      the forked process
hubs         passes the clients' sockets from the member to the readers
channel      the sockets between the member and one reader
reporter     sends a reader's statistics to the member
survey       keeps them in the member, and asks for new ones
monitor      adds them to the member's own
"""
