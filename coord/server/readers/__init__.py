"""Processes and sockets of a server with readers. `coord.readers` explains what a reader does.

In the main process:

supervisor       starts the readers, and replaces those that end
forking          forks a reader, and cleans up what the child inherits
main_process     passes the clients' sockets to the readers
survey           keeps the readers' statistics, and asks for new ones
totals           adds the readers' statistics to the main process's statistics

In a reader:

reader_process   receives the clients' sockets, and runs the reader's turns
reporter         sends the reader's statistics to the main process

In both:

channel          the sockets and messages between the main process and one reader
"""
