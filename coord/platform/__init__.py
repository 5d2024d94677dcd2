"""Optional features of the operating system and of the Python build, each with a fallback.

All other packages use only what Linux and macOS have in every build of Python. A test checks their source against a
list of such names. coord/docs/installation.md says what is weaker without each feature.

    clock         a clock that includes suspensions
    cores         CPU affinity and quotas
    descriptors   number and limit of open files
    files         durable writes, reserved space, facts about file systems
    poll          epoll and eventfd
    process       scheduling, memory, the parent's death, line editing, other processes
    sockets       socket options, and the users of Unix sockets
    unix_tool     standard streams and signals of the command line

The code tests for each feature separately, and never looks at `sys.platform`. A Python for Linux may lack a constant
that its kernel knows, and a sandbox may refuse a call that Python has.
"""
