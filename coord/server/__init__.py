"""Runs the core (`coord.core`) on a real machine, with sockets, a disk and a clock.

Begin with `driver`. Each module imports only modules below it:

    process          signals, and reports to systemd
    server           starts and stops all other parts, and checks whether a start would succeed
    copied_directory  lets a single server skip ahead on a copy of its data directory
    revocations      ends the connections whose credentials were removed
    statistics_collector  collects the statistics of a running server from its parts
    logs/            the server's log lines, and the audit log
    network/         the hub, which serves all sockets in one task
    peers/           the links to the other members
    security/        certificates, passwords and Kerberos
    configuration/   settings from files, variables and flags
    monitoring/      presents statistics as four-letter words, health probes and metrics
    storage/         the log and the snapshots on disk
    driver           the main loop
    tuning           settings of the garbage collector and the memory allocator
"""
